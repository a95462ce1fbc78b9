use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
};
use sea_orm::{ConnectionTrait, Statement};
use std::collections::BTreeSet;

const PAGE: &str = include_str!("../../../docs/stored-format.md");
const KINDS: &str = include_str!("../../../outbox-seaorm/src/sql/control_kind.rs");

for_each_database! {
    the_stored_format_describes_each_table_and_column,
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the names in the first column of the section's table with this heading.
fn first_column<'a>(section: &'a str, heading: &str) -> BTreeSet<&'a str> {
    let header = format!("| {heading} |");
    let rows = section.lines().skip_while(|line| !line.starts_with(&header));
    rows.map_while(|row| row.split('|').nth(1)).flat_map(code_spans).collect()
}

/// Returns the documented columns as `table.column`.
fn documented_columns() -> BTreeSet<String> {
    let mut columns = BTreeSet::new();
    for section in PAGE.split("\n### ") {
        for table in code_spans(section.lines().next().unwrap()) {
            columns.extend(first_column(section, "column").iter().map(|column| format!("{table}.{column}")));
        }
    }
    columns
}

async fn migrated_columns(database: &TestDatabase) -> BTreeSet<String> {
    let sql = match database.backend {
        Backend::Postgres => {
            "SELECT table_name || '.' || column_name FROM information_schema.columns
              WHERE table_schema = 'public' AND table_name LIKE 'outbox%'"
        }
        Backend::MySql => {
            "SELECT CAST(CONCAT(table_name, '.', column_name) AS CHAR) FROM information_schema.columns
              WHERE table_schema = DATABASE() AND table_name LIKE 'outbox%'"
        }
        Backend::Sqlite => {
            "SELECT t.name || '.' || c.name FROM sqlite_master t, pragma_table_info(t.name) c
              WHERE t.type = 'table' AND t.name LIKE 'outbox%'"
        }
    };
    let statement = Statement::from_string(database.db.get_database_backend(), sql);
    let rows = database.db.query_all_raw(statement).await.unwrap();
    rows.iter().map(|row| row.try_get_by_index(0).unwrap()).collect()
}

async fn the_stored_format_describes_each_table_and_column(database: &TestDatabase) {
    let migrated = migrated_columns(database).await;
    let mut documented = documented_columns();
    if database.backend != Backend::MySql {
        documented.retain(|column| !column.ends_with(".problem"));
    }
    let different: Vec<_> = documented.symmetric_difference(&migrated).collect();
    assert!(different.is_empty(), "only in the tables, or only in docs/stored-format.md: {different:?}");

    let tables: BTreeSet<_> = migrated.iter().map(|column| column.split_once('.').unwrap().0).collect();
    assert_eq!(first_column(PAGE, "table"), tables);
}

#[test]
fn the_stored_format_describes_each_kind_of_control_row() {
    let declared = KINDS.lines().filter_map(|line| line.strip_suffix("\",")?.split_once(" = \""));
    let declared: BTreeSet<_> = declared.map(|(_, kind)| kind).collect();
    assert!(declared.contains("relay"), "{declared:?}");
    assert_eq!(first_column(PAGE, "kind"), declared);
}
