//! Reads the order and the types of a table's primary key columns from the catalogue, and whether the login sees all rows.

use super::{entity_table::EntityTable, names::QuotedNames, setup::ROW_SECURITY, template};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult, Statement};

/// Selects all columns, because a view has no primary key, and an entity can declare another one.
const POSTGRES: &str =
    "SELECT CAST(a.attname AS text) AS name, format_type(a.atttypid, a.atttypmod) AS type_name,
        row_security_active(a.attrelid) AS has_policies
      FROM pg_attribute AS a LEFT JOIN pg_index AS i ON i.indrelid = a.attrelid AND i.indisprimary
     WHERE a.attrelid = to_regclass($1) AND a.attnum > 0 AND NOT a.attisdropped
     ORDER BY array_position(CAST(i.indkey AS smallint[]), a.attnum), a.attnum";

const MYSQL: &str = "SELECT CAST(COLUMN_NAME AS CHAR) AS name FROM information_schema.STATISTICS
     WHERE TABLE_NAME = ? AND TABLE_SCHEMA = COALESCE(?, DATABASE()) AND INDEX_NAME = 'PRIMARY' ORDER BY SEQ_IN_INDEX";

const SQLITE: &str = "SELECT name FROM pragma_table_info(?, COALESCE(?, 'main')) WHERE pk > 0 ORDER BY pk";

/// What the catalogue has about a table.
#[derive(Debug, Default)]
pub(crate) struct KeyColumns {
    /// Column names, beginning with those of the primary key in the order of its index. On PostgreSQL, each has its type.
    pub(crate) columns: Vec<(String, Option<String>)>,
    /// Whether row-level security may hide rows from this login.
    pub(crate) hides_rows: bool,
}

/// Reads the catalogue. MySQL and SQLite are only queried for a composite key.
pub(crate) async fn read(
    db: &impl ConnectionTrait,
    names: &QuotedNames,
    table: &EntityTable,
    is_composite: bool,
) -> Result<KeyColumns, DbErr> {
    let backend = db.get_database_backend();
    let by_name =
        |sql| Statement::from_sql_and_values(backend, sql, [table.name.into(), table.schema.clone().into()]);
    let query = match backend {
        DbBackend::Postgres => {
            Statement::from_sql_and_values(backend, POSTGRES, [table.quoted(backend).into()])
        }
        _ if !is_composite => return Ok(KeyColumns::default()),
        DbBackend::MySql => by_name(MYSQL),
        _ => by_name(SQLITE),
    };
    let rows = db.query_all_raw(query).await?;
    let column = |row: &QueryResult| Ok((row.try_get("", "name")?, row.try_get("", "type_name").ok()));
    let columns = rows.iter().map(column).collect::<Result<_, DbErr>>()?;

    let mut hides_rows = false;
    if backend == DbBackend::Postgres
        && let Some(first) = rows.first()
        && first.try_get("", "has_policies")?
    {
        let params = template::Params::default().with("table", table.quoted(backend));
        for login in db.query_all_raw(template::statement(backend, names, ROW_SECURITY, &params)).await? {
            hides_rows |= login.try_get::<bool>("", "is_own")?;
        }
    }
    Ok(KeyColumns { columns, hides_rows })
}
