//! Finds the foreign keys with which the database changes rows by itself.
//!
//! Each query returns a key's table, its name, its parent table, and its actions on delete and on update. The last is NULL if
//! it refers to the parent's primary key: migrations often set that action, but such keys don't change.

use super::entity_table::EntityTable;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement, Value};
use std::collections::{BTreeMap, BTreeSet};

/// A key that refers to a partitioned table has a further entry for each partition.
const POSTGRES: &str = "WITH actions (code, name) AS (VALUES ('c', 'CASCADE'), ('n', 'SET NULL'), ('d', 'SET DEFAULT'))
    SELECT f.conrelid::regclass::text, f.conname::text, f.confrelid::regclass::text,
           (SELECT name FROM actions WHERE code = f.confdeltype::text),
           (SELECT name FROM actions WHERE code = f.confupdtype::text AND NOT i.indisprimary)
      FROM pg_constraint AS f JOIN pg_index AS i ON i.indexrelid = f.conindid
      JOIN pg_class AS c ON c.oid = f.conrelid JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN (VALUES {tables}) AS t (schema, name)
        ON c.relname = t.name AND COALESCE(n.nspname = t.schema, pg_table_is_visible(c.oid))
     WHERE f.contype = 'f' AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = f.conparentid AND conrelid = f.conrelid)";

/// The query for one schema. Unless the schema is a constant, MariaDB opens the tables of all schemas.
///
/// MariaDB can hide the actions from a login with privileges only for tables. The second part lists each key again, without
/// its parent, to detect that.
const MYSQL: &str =
    "SELECT CAST(TABLE_NAME AS CHAR), CAST(CONSTRAINT_NAME AS CHAR), CAST(REFERENCED_TABLE_NAME AS CHAR),
           CAST(DELETE_RULE AS CHAR), CAST(IF(UNIQUE_CONSTRAINT_NAME <> 'PRIMARY', UPDATE_RULE, NULL) AS CHAR)
      FROM information_schema.REFERENTIAL_CONSTRAINTS
     WHERE CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME IN ({tables})
     UNION SELECT CAST(TABLE_NAME AS CHAR), CAST(CONSTRAINT_NAME AS CHAR), '', NULL, NULL FROM information_schema.KEY_COLUMN_USAGE
     WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME IN ({tables}) AND REFERENCED_TABLE_NAME IS NOT NULL";

/// SQLite doesn't return a key's name, so its columns stand in. A schema that isn't attached would fail the query.
const SQLITE: &str = r#"SELECT t.column2, group_concat(f."from", ', '), f."table", f.on_delete,
           CASE WHEN min(p.pk) = 0 THEN f.on_update END
      FROM (SELECT DISTINCT * FROM (VALUES {tables})) AS t LEFT JOIN pragma_database_list AS d ON d.name = t.column1 COLLATE NOCASE
      JOIN pragma_foreign_key_list(t.column2, COALESCE(d.name, 'main')) AS f
      LEFT JOIN pragma_table_xinfo(f."table", COALESCE(d.name, 'main')) AS p ON p.name = f."to" COLLATE NOCASE
     WHERE t.column1 IS NULL OR d.name IS NOT NULL GROUP BY t.column1, t.column2, f.id"#;

/// Describes each foreign key of these tables that changes their rows, in alphabetical order.
pub(crate) async fn read(db: &impl ConnectionTrait, tables: &[EntityTable]) -> Result<Vec<String>, DbErr> {
    let mut cascades = BTreeSet::new();
    let mut is_visible = BTreeMap::<_, bool>::new();
    for row in db.query_all_raw(query(db.get_database_backend(), tables)).await? {
        let (table, name, parent, on_delete, on_update): (
            String,
            String,
            String,
            Option<String>,
            Option<String>,
        ) = row.try_get_many_by_index()?;
        for (event, action) in [("DELETE", on_delete), ("UPDATE", on_update)] {
            if let Some(action @ ("CASCADE" | "SET NULL" | "SET DEFAULT")) = action.as_deref() {
                cascades.insert(format!("{table} ({name}) REFERENCES {parent} ON {event} {action}"));
            }
        }
        *is_visible.entry((table, name)).or_default() |= !parent.is_empty();
    }
    if cascades.is_empty() && is_visible.values().any(|is_visible| !is_visible) {
        return Err(DbErr::Custom(
            "the server shows their actions only to a login that may write to the whole database".to_owned(),
        ));
    }
    Ok(Vec::from_iter(cascades))
}

fn query(backend: DbBackend, tables: &[EntityTable]) -> Statement {
    let mut parts = Vec::new();
    let mut values = Vec::<Value>::new();
    if backend == DbBackend::MySql {
        let mut schemas = BTreeMap::<_, Vec<Value>>::new();
        for table in tables {
            schemas.entry(table.schema.clone()).or_default().push(table.name.into());
        }
        for (schema, names) in schemas {
            parts.push(MYSQL.replace("{tables}", &vec!["?"; names.len()].join(", ")));
            for _ in MYSQL.matches("{tables}") {
                values.push(schema.clone().into());
                values.extend_from_slice(&names);
            }
        }
        return Statement::from_sql_and_values(backend, parts.join(" UNION ALL "), values);
    }
    for table in tables {
        values.extend([table.schema.clone().into(), table.name.into()]);
        parts.push(format!("(${}, ${})", values.len() - 1, values.len()));
    }
    let sql = if backend == DbBackend::Postgres { POSTGRES } else { SQLITE };
    Statement::from_sql_and_values(backend, sql.replace("{tables}", &parts.join(", ")), values)
}
