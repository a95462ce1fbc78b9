//! Keeps an in-memory SQLite database alive.

use sea_orm::DatabaseConnection;
use std::{any::Any, sync::Arc};

/// An unused connection to an in-memory SQLite database, which ends with its last connection. sqlx closes a connection if the
/// task that is acquiring it is cancelled.
#[derive(Clone)]
pub(crate) struct MemoryDatabaseGuard {
    _connection: Option<Arc<dyn Any + Send + Sync>>,
}

impl MemoryDatabaseGuard {
    /// Opens nothing for other databases.
    #[cfg_attr(not(feature = "sqlite"), allow(unused_variables, clippy::unused_async))]
    pub(crate) async fn open(db: &DatabaseConnection) -> Self {
        #[cfg(feature = "sqlite")]
        if super::driver::sqlite_file(db).is_some_and(|file| !file.is_file()) {
            use sea_orm::sqlx::ConnectOptions;
            // The pool's next statement reports a database that can't be opened.
            if let Ok(connection) = db.get_sqlite_connection_pool().connect_options().connect().await {
                return Self { _connection: Some(Arc::new(connection)) };
            }
        }
        Self { _connection: None }
    }
}
