//! Starts everything that delivers events, in one call.

use crate::sql::names::TableNames;
use outbox_core::{Relay, RelayError, RelayHandle, Router, RouterBuilder, RouterErrors};
use sea_orm::{DatabaseConnection, DbErr};
use std::{fmt, future::Future};

/// Creates or updates the outbox tables, and starts a relay with all functions that have [`#[handler]`](crate::handler).
///
/// Handlers that take a [`Tx`](crate::Tx) get their connections from `db`. The relay runs in a task of its own, also if you drop
/// its handle. Any number of processes can call this at once, and your own `Migrator` needs no change.
///
/// # Errors
///
/// If the handlers are invalid, the tables can't be migrated, or the relay's checks fail. Then no relay runs.
pub async fn start(db: &DatabaseConnection) -> Result<RelayHandle, StartError> {
    start_with(db, |router| router).await
}

/// As [`start`], with additions to the router: `start_with(&db, |router| router.state(mailer))`.
///
/// For [settings](crate::RelayConfig) of the relay, or for only some of the handlers, create a [`Relay`] yourself.
///
/// # Errors
///
/// See [`start`].
pub fn start_with<F: FnOnce(RouterBuilder) -> RouterBuilder>(
    db: &DatabaseConnection,
    configure: F,
) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<F> {
    start_for(db, TableNames::new(), configure)
}

/// As [`start_with`], for other table names.
///
/// # Errors
///
/// See [`start`].
pub fn start_for<F: FnOnce(RouterBuilder) -> RouterBuilder>(
    db: &DatabaseConnection,
    tables: TableNames,
    configure: F,
) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<F> {
    let db = db.clone();
    let router = configure(Router::builder().state(tables.handler_pool(db.clone())).discover()).build();
    // Boxed, because it would make the future of each `main` large.
    Box::pin(async move {
        let router = router?;
        tables.migrate(&db).await.map_err(StartError::Migration)?;
        Ok(Relay::new(tables.store(db), router).spawn().await?)
    })
}

/// Why [`start`] failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A handler lacks its state, or the router has another mistake. The database wasn't changed.
    #[error(transparent)]
    Router(#[from] RouterErrors),
    /// The tables couldn't be created or updated.
    #[error("the outbox tables can't be migrated: {0}")]
    Migration(#[source] DbErr),
    /// The relay has refused to start.
    #[error(transparent)]
    Relay(#[from] RelayError),
}

/// The same as `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
