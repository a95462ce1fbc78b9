//! The plans that `EXPLAIN` shows on MySQL, MariaDB and SQLite.

use super::statistics::LARGE;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, QueryResult, Statement};

/// Returns the steps of a statement's plan that read all of a large table or of one of its indexes.
pub(super) async fn full_scans(db: &DatabaseConnection, sql: &str) -> Vec<String> {
    let is_mysql = db.get_database_backend() == DbBackend::MySql;
    // MySQL 9.6 prints a tree by default, which has none of the columns.
    let explain = format!("EXPLAIN {} {sql}", if is_mysql { "FORMAT=TRADITIONAL" } else { "QUERY PLAN" });
    let steps = db.query_all_raw(Statement::from_string(db.get_database_backend(), explain)).await;
    let steps = steps.unwrap_or_else(|error| panic!("{error}: {sql}"));
    let names = names_of_tables(sql);
    let scan = if is_mysql { scan_on_mysql } else { scan_on_sqlite };
    steps.iter().filter_map(scan).filter(|(table, _)| names.contains(table)).map(|(_, step)| step).collect()
}

pub(super) fn has_large_table(sql: &str) -> bool {
    !names_of_tables(sql).is_empty()
}

/// Returns the table and a description, if the step is a full scan.
fn scan_on_mysql(step: &QueryResult) -> Option<(String, String)> {
    let text = |column| step.try_get::<Option<String>>("", column).unwrap().unwrap_or_default();
    // MySQL lists the target of an INSERT as if it were scanned.
    let is_scan = ["ALL", "index"].contains(&&*text("type")) && text("select_type") != "INSERT";
    is_scan.then(|| (text("table"), format!("all of {} {}: {}", text("table"), text("key"), text("Extra"))))
}

fn scan_on_sqlite(step: &QueryResult) -> Option<(String, String)> {
    let detail: String = step.try_get("", "detail").unwrap();
    // An automatic index is built from all rows, and `ANY` skips through the first column of an index.
    let is_scan = detail.starts_with("SCAN ") || detail.contains("AUTOMATIC") || detail.contains("(ANY(");
    let table = detail.split(' ').nth(1)?.to_owned();
    let index = detail.split_once("INDEX ").map_or("outbox", |(_, index)| index).replace("_deliveries", "");
    is_scan.then(|| (table, format!("all of {index}: {detail}")))
}

/// The aliases of the large tables in a statement.
fn names_of_tables(sql: &str) -> Vec<String> {
    let words: Vec<_> = sql.split_whitespace().map(|word| word.trim_matches(['(', ')', ','])).collect();
    let is_large = |word: &str| LARGE.contains(&word.trim_matches(['"', '`']));
    let mut names = Vec::new();
    for (position, word) in words.iter().enumerate().filter(|(_, word)| is_large(word)) {
        let renamed =
            words.get(position + 1).filter(|next| **next == "AS").and_then(|_| words.get(position + 2));
        names.push(renamed.copied().unwrap_or(word.trim_matches(['"', '`'])).to_owned());
    }
    names
}
