//! Locks rows that are newer than the snapshot of a MariaDB transaction.

use crate::sql::{Dialect, is_unknown_variable};
use sea_orm::{DbErr, Statement};

/// Runs a statement that locks rows which may be newer than the snapshot of its transaction.
pub(crate) async fn despite_snapshot<T, F: Future<Output = Result<T, DbErr>>>(
    dialect: &Dialect,
    statement: Statement,
    run: impl Fn(Statement) -> F,
) -> Result<T, DbErr> {
    if !dialect.ignore_snapshot.is_empty() {
        let sql = [dialect.ignore_snapshot, &statement.sql].concat();
        match run(Statement { sql, ..statement.clone() }).await {
            // Early releases of each MariaDB series lack the setting.
            Err(error) if is_unknown_variable(&error) => {}
            result => return result,
        }
    }
    run(statement).await
}
