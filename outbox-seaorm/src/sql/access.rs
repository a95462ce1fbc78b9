//! Asks the catalogue whether a table can be read. A statement that fails would be an error in the server's log.

use super::{Fault, fault};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};

// Each query takes a schema or NULL, a table and a column. It returns 1 or 0 if it finds the column.
const POSTGRES: &str = "SELECT CAST(CAST(has_column_privilege(found, $3, 'SELECT') AS integer) AS bigint)
      FROM to_regclass(concat(quote_ident($1) || '.', quote_ident($2))) AS found WHERE found IS NOT NULL";
const MYSQL: &str = "SELECT CAST(privileges LIKE '%select%' AS SIGNED) FROM information_schema.columns
     WHERE table_schema = COALESCE(?, DATABASE()) AND table_name = ? AND column_name = ?";
const SQLITE: &str = "SELECT 1 FROM pragma_table_xinfo(?2, ?1) WHERE name = ?3";

/// What a query of a column would meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Also if the catalogue can't tell, so that the query finds out.
    Readable,
    Denied,
    /// On MySQL also if the login has no privilege for the column.
    Missing,
}

/// Looks up a column. Without a schema, it finds the table that a query would find.
pub(crate) async fn access(
    db: &impl ConnectionTrait,
    schema: Option<&str>,
    table: &str,
    column: &str,
) -> Result<Access, DbErr> {
    let backend = db.get_database_backend();
    let sql = match backend {
        DbBackend::Postgres => POSTGRES,
        DbBackend::MySql => MYSQL,
        _ => SQLITE,
    };
    let query = Statement::from_sql_and_values(backend, sql, [schema.into(), table.into(), column.into()]);
    match db.query_one_raw(query).await {
        Ok(Some(row)) if matches!(row.try_get_by_index::<i64>(0), Ok(0)) => Ok(Access::Denied),
        Ok(None) => Ok(Access::Missing),
        Err(error) if fault(&error) == Fault::Unavailable => Err(error),
        _ => Ok(Access::Readable),
    }
}
