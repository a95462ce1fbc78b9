//! Finds the foreign keys with which the database changes rows by itself.
//!
//! Each query returns a key's table, its columns, its parent table, and its actions on delete and on update. The last is NULL if
//! it refers to the parent's primary key: migrations often set that action, but such keys don't change.

use super::{
    Fault,
    entity_table::{EntityTable, query_catalogue, quoted},
    fault,
    formula::split_list,
    tokens::{is_blank, name_of, tokens},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use std::collections::BTreeSet;

/// A key that refers to a partitioned table has a further entry for each partition.
const POSTGRES: &str = "WITH actions (code, name) AS (VALUES ('c', 'CASCADE'), ('n', 'SET NULL'), ('d', 'SET DEFAULT'))
    SELECT t.name, (SELECT string_agg(attname, ', ' ORDER BY array_position(f.conkey, attnum)) FROM pg_attribute
                     WHERE attrelid = f.conrelid AND attnum = ANY (f.conkey)), f.confrelid::regclass::text,
           (SELECT name FROM actions WHERE code = f.confdeltype::text),
           (SELECT name FROM actions WHERE code = f.confupdtype::text AND NOT i.indisprimary)
      FROM pg_constraint AS f JOIN pg_index AS i ON i.indexrelid = f.conindid
      JOIN pg_class AS c ON c.oid = f.conrelid JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN (VALUES {tables}) AS t (schema, name)
        ON c.relname = t.name AND COALESCE(n.nspname = t.schema, pg_table_is_visible(c.oid))
     WHERE f.contype = 'f' AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = f.conparentid AND conrelid = f.conrelid)";

/// MariaDB can hide the actions from a login with privileges only for tables. The parent is then NULL. `DISTINCT` keeps the server
/// from merging the subquery, after which it would open the tables of all schemas.
const MYSQL: &str = "SELECT CAST(k.TABLE_NAME AS CHAR), CAST(k.names AS CHAR), CAST(r.REFERENCED_TABLE_NAME AS CHAR),
           CAST(r.DELETE_RULE AS CHAR), CAST(IF(r.UNIQUE_CONSTRAINT_NAME <> 'PRIMARY', r.UPDATE_RULE, NULL) AS CHAR)
      FROM (SELECT TABLE_NAME, CONSTRAINT_NAME, GROUP_CONCAT(COLUMN_NAME ORDER BY ORDINAL_POSITION SEPARATOR ', ') AS names
              FROM information_schema.KEY_COLUMN_USAGE
             WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME IN ({tables}) AND REFERENCED_TABLE_NAME IS NOT NULL
             GROUP BY TABLE_NAME, CONSTRAINT_NAME) AS k
      LEFT JOIN (SELECT DISTINCT * FROM information_schema.REFERENTIAL_CONSTRAINTS
                  WHERE CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME IN ({tables})) AS r USING (TABLE_NAME, CONSTRAINT_NAME)";

/// A schema that isn't attached would fail the query.
const SQLITE: &str = r#"SELECT t.column2, group_concat(f."from", ', '), f."table", f.on_delete,
           CASE WHEN min(p.pk) = 0 THEN f.on_update END
      FROM (SELECT DISTINCT * FROM (VALUES {tables})) AS t LEFT JOIN pragma_database_list AS d ON d.name = t.column1 COLLATE NOCASE
      JOIN pragma_foreign_key_list(t.column2, COALESCE(d.name, 'main')) AS f
      LEFT JOIN pragma_table_xinfo(f."table", COALESCE(d.name, 'main')) AS p ON p.name = f."to" COLLATE NOCASE
     WHERE t.column1 IS NULL OR d.name IS NOT NULL GROUP BY t.column1, t.column2, f.id"#;

/// The actions that change rows.
const ACTIONS: [&str; 3] = ["CASCADE", "SET NULL", "SET DEFAULT"];

/// A foreign key that changes rows.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cascade {
    /// The key's columns in lower case, which unlike its name are the same on each database. Empty if the login can't see the key.
    pub(crate) columns: String,
    pub(crate) description: String,
}

impl Cascade {
    /// Returns `None` if neither the action on delete nor that on update changes rows.
    fn of(columns: &str, parent: &str, on_delete: Option<&str>, on_update: Option<&str>) -> Option<Self> {
        let describe = |event, action: Option<&str>| {
            action
                .filter(|action| ACTIONS.contains(action))
                .map_or_default(|action| format!(" ON {event} {action}"))
        };
        let actions = describe("DELETE", on_delete) + &describe("UPDATE", on_update);
        let description = format!("({columns}) REFERENCES {parent}{actions}");
        (!actions.is_empty()).then(|| Self { columns: columns.to_lowercase(), description })
    }
}

/// Returns each foreign key that changes rows of these tables, with its table.
pub(crate) async fn read<'a>(
    db: &impl ConnectionTrait,
    tables: &'a BTreeSet<EntityTable>,
) -> Result<Vec<(&'a EntityTable, Cascade)>, DbErr> {
    let sql = match db.get_database_backend() {
        DbBackend::Postgres => POSTGRES,
        DbBackend::MySql => MYSQL,
        _ => SQLITE,
    };
    let (mut cascades, mut hidden) = (Vec::new(), BTreeSet::new());
    for (table, row) in query_catalogue(db, sql, tables).await? {
        let (_, columns, parent, on_delete, on_update): (
            String,
            String,
            Option<String>,
            Option<String>,
            Option<String>,
        ) = row.try_get_many_by_index()?;
        if let Some(parent) = parent {
            let cascade = Cascade::of(&columns, &parent, on_delete.as_deref(), on_update.as_deref());
            cascades.extend(cascade.map(|cascade| (table, cascade)));
        } else {
            hidden.insert(table);
        }
    }
    for table in hidden {
        cascades.extend(from_definition(db, table).await?.into_iter().map(|cascade| (table, cascade)));
    }
    Ok(cascades)
}

/// Reads the cascades from a table's definition, which MariaDB shows to a login with any privilege for the whole table.
async fn from_definition(db: &impl ConnectionTrait, table: &EntityTable) -> Result<Vec<Cascade>, DbErr> {
    let Some(items) = definition(db, &table.quoted(DbBackend::MySql)).await? else {
        let description =
            "possibly any, because this login needs SELECT for the whole table to see its actions";
        return Ok(vec![Cascade { columns: String::new(), description: description.to_owned() }]);
    };
    let mut cascades = Vec::new();
    for item in &items {
        let words: Vec<_> = item.iter().map(String::as_str).collect();
        let ["CONSTRAINT", _, "FOREIGN", "KEY", rest @ ..] = &words[..] else { continue };
        let (own_columns, ["REFERENCES", reference @ ..]) = split_list(rest) else { continue };
        let (columns, actions) = split_list(reference);
        let parent: Vec<_> =
            reference.iter().take_while(|word| **word != "(").step_by(2).map(|word| unquoted(word)).collect();
        let actions = actions.join(" ");
        let action =
            |event| ACTIONS.into_iter().find(|action| actions.contains(&format!("ON {event} {action}")));
        let mut on_update = action("UPDATE");
        if on_update.is_some() && is_primary_key(db, table, &parent, &names(&columns)).await? {
            on_update = None;
        }
        cascades.extend(Cascade::of(
            &names(&own_columns).join(", "),
            &parent.join("."),
            action("DELETE"),
            on_update,
        ));
    }
    Ok(cascades)
}

/// Whether the columns are the parent's primary key. If the login may not see the parent, a single `id` is taken to be that.
async fn is_primary_key(
    db: &impl ConnectionTrait,
    child: &EntityTable,
    parent: &[String],
    columns: &[String],
) -> Result<bool, DbErr> {
    let schema = if parent.len() == 1 { child.prefix(DbBackend::MySql) } else { String::new() };
    let parent: Vec<_> = parent.iter().map(|name| quoted(DbBackend::MySql, name)).collect();
    let Some(items) = definition(db, &(schema + &parent.join("."))).await? else {
        return Ok(columns == ["id"]);
    };
    Ok(items.iter().any(|item| {
        let words: Vec<_> = item.iter().map(String::as_str).collect();
        words.starts_with(&["PRIMARY", "KEY"]) && names(&split_list(&words).0) == columns
    }))
}

/// Returns the words of each column and constraint of a MySQL table. `None` if the login may not see it, or it is gone.
async fn definition(db: &impl ConnectionTrait, table: &str) -> Result<Option<Vec<Vec<String>>>, DbErr> {
    let show = Statement::from_string(DbBackend::MySql, format!("SHOW CREATE TABLE {table}"));
    let text: Vec<u8> = match db.query_one_raw(show).await {
        Ok(Some(row)) => row.try_get_by_index(1)?,
        Err(error) if !matches!(fault(&error), Fault::Denied | Fault::Schema) => return Err(error),
        _ => return Ok(None),
    };
    let text = String::from_utf8_lossy(&text);
    let tokens: Vec<_> = tokens(DbBackend::MySql, &text).filter(|token| !is_blank(token)).collect();
    let words = |item: &[&str]| item.iter().map(|token| (*token).to_owned()).collect();
    Ok(Some(split_list(&tokens).0.into_iter().map(words).collect()))
}

fn unquoted(word: &str) -> String {
    name_of(DbBackend::MySql, word).unwrap_or_else(|| word.to_owned())
}

/// The names in a list of columns, in lower case.
fn names(columns: &[&[&str]]) -> Vec<String> {
    columns.iter().filter_map(|column| column.first()).map(|word| unquoted(word).to_lowercase()).collect()
}
