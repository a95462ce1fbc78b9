//! Which rows the expressions of a bulk write can read. They are parsed as text, because they can contain custom SQL.

use crate::sql::tokens::{is_blank, name_of, tokens};
use crate::sql::{
    lists::one_of,
    names::TableNames,
    template::{Params, statement},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use std::collections::BTreeSet;

/// What an UPDATE or DELETE reads in order to write a row.
#[derive(Debug, PartialEq)]
pub(crate) enum Reach {
    /// Only that row.
    Row,
    /// Possibly other rows of its table, through a function or a view with one of these names. The qualifiers are the names
    /// before a dot, which can be schemas.
    Unknown { names: Vec<String>, qualifiers: Vec<String> },
    /// Its table, in a subquery.
    Table,
}

/// The words before a parenthesis that call no function.
const KEYWORDS: [&str; 10] = ["AND", "CASE", "CAST", "ELSE", "IN", "NOT", "OR", "THEN", "WHEN", "WHERE"];

/// Built-in functions whose result depends only on their arguments. Those of the clock are missing, because they give each
/// statement another result.
const PURE_FUNCTIONS: [&str; 15] = [
    "ABS",
    "COALESCE",
    "CONCAT",
    "GREATEST",
    "IF",
    "IFNULL",
    "LEAST",
    "LENGTH",
    "LOWER",
    "NULLIF",
    "REPLACE",
    "ROUND",
    "SUBSTRING",
    "TRIM",
    "UPPER",
];

impl Reach {
    pub(crate) fn of(write: &Statement, table: &str) -> Self {
        let mut tokens: Vec<_> =
            tokens(write.db_backend, &write.sql).filter(|token| !is_blank(token)).collect();
        tokens.push(";");
        // SQLite's rules accept the most forms of a name.
        let name = |token| name_of(DbBackend::Sqlite, token);
        let is_one_of =
            |token: &str, words: &[&str]| words.iter().any(|word| token.eq_ignore_ascii_case(word));
        let subquery = tokens.iter().position(|token| is_one_of(token, &["SELECT", "TABLE"]));
        let pairs = tokens[subquery.unwrap_or(tokens.len())..].windows(2);
        let mut names: Vec<_> =
            pairs.filter(|pair| pair[1] != ".").filter_map(|pair| name(pair[0])).collect();
        if names.iter().any(|name| name.eq_ignore_ascii_case(table)) {
            return Self::Table;
        }
        let is_harmless = |word| is_one_of(word, &KEYWORDS) || is_one_of(word, &PURE_FUNCTIONS);
        let calls = tokens.windows(2).filter(|pair| pair[1] == "(" && !is_harmless(pair[0]));
        names.extend(calls.filter_map(|pair| name(pair[0])));
        let qualifiers =
            tokens.windows(2).filter(|pair| pair[1] == ".").filter_map(|pair| name(pair[0])).collect();
        if names.is_empty() { Self::Row } else { Self::Unknown { names, qualifiers } }
    }
}

/// An immutable function promises to read no table, and those in C come from extensions.
const ON_POSTGRES: &str =
    "SELECT relname::text FROM pg_class WHERE relkind = 'v' AND relname::text IN (:names)
       AND relnamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace)
       AND (pg_table_is_visible(oid) OR relnamespace IN (SELECT oid FROM pg_namespace WHERE nspname::text IN (:schemas)))
    UNION SELECT proname::text FROM pg_proc AS p JOIN pg_language AS l ON l.oid = p.prolang
     WHERE proname::text IN (:names) AND provolatile <> 'i' AND lanname NOT IN ('c', 'internal')
       AND pronamespace <> 'pg_catalog'::regnamespace
       AND (pg_function_is_visible(p.oid) OR pronamespace IN (SELECT oid FROM pg_namespace WHERE nspname::text IN (:schemas)))";

const ON_MYSQL: &str = "SELECT CAST(TABLE_NAME AS CHAR) FROM information_schema.TABLES
     WHERE TABLE_NAME IN (:names) AND TABLE_TYPE = 'VIEW' AND TABLE_SCHEMA <> 'sys'
       AND (TABLE_SCHEMA = DATABASE() OR TABLE_SCHEMA IN (:schemas))
    UNION SELECT CAST(ROUTINE_NAME AS CHAR) FROM information_schema.ROUTINES
     WHERE ROUTINE_NAME IN (:names) AND ROUTINE_TYPE = 'FUNCTION' AND ROUTINE_SCHEMA <> 'sys'
       AND (ROUTINE_SCHEMA = DATABASE() OR ROUTINE_SCHEMA IN (:schemas))";

const ON_SQLITE: &str =
    "SELECT name FROM (SELECT type, name FROM sqlite_master UNION SELECT type, name FROM sqlite_temp_master)
     WHERE type = 'view' AND name COLLATE NOCASE IN (:names)";

/// Returns one of these names that is a view or a function of the application, and so can read any table. It looks in the
/// connection's own schemas, and in those among the `qualifiers`.
pub(crate) async fn view_or_function(
    db: &impl ConnectionTrait,
    names: &[String],
    qualifiers: &[String],
) -> Result<Option<String>, DbErr> {
    let backend = db.get_database_backend();
    let sql = match backend {
        DbBackend::Postgres => ON_POSTGRES,
        DbBackend::MySql => ON_MYSQL,
        _ => ON_SQLITE,
    };
    // PostgreSQL reads a name without quotes in lower case. The empty name keeps a list from being empty.
    let list = |names: &[String]| {
        let spellings = names.iter().flat_map(|name| [name.clone(), name.to_lowercase()]);
        one_of(spellings.chain([String::new()]).collect::<BTreeSet<_>>())
    };
    let params = Params::default().with("names", list(names)).with("schemas", list(qualifiers));
    let query = statement(backend, &TableNames::new().for_backend(backend), sql, &params);
    db.query_one_raw(query).await?.map(|row| row.try_get_by_index(0)).transpose()
}

#[cfg(test)]
mod tests {
    use super::Reach;
    use sea_orm::{DbBackend, Statement};

    #[test]
    fn only_a_function_that_can_read_more_than_its_arguments_reaches_beyond_the_row() {
        let through = |name: &str| Reach::Unknown { names: vec![name.into()], qualifiers: Vec::new() };
        for (value, reach) in [
            ("lower(COALESCE(v, ''))", Reach::Row),
            ("LOWER(lowest())", through("lowest")),
            ("NOW()", through("NOW")),
        ] {
            let write = Statement::from_string(DbBackend::MySql, format!("UPDATE t SET v = {value}"));
            assert_eq!(Reach::of(&write, "t"), reach, "{value}");
        }
    }
}
