//! Opens the clients of a store. The driver doesn't expose the options of a client, so only a store that has opened its client can
//! open further ones.

use super::{MongoStore, wake::Watcher};
use crate::db::{Result, store_error};
use mongodb::{Client, Database, options::ClientOptions};
use std::{sync::Arc, time::Duration};

/// The maximum size of a relay's connection pool. The change stream occupies one of the connections.
const MAX_RELAY_CONNECTIONS: u32 = 6;

/// The idle timeout of relay and handler connections, unless the options set `maxIdleTimeMS`. It shrinks the
/// pools after a backlog.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

impl MongoStore {
    /// Opens a client, and returns the outbox in one of its databases. [`start`](crate::start()) then gives the relay and its handlers
    /// clients of their own.
    ///
    /// # Errors
    ///
    /// The driver's error for an invalid URL. The first request opens the first connection.
    pub async fn connect(url: &str, database: &str) -> mongodb::error::Result<Self> {
        Self::with_options(ClientOptions::parse(url).await?, database)
    }

    /// As [`connect`](Self::connect), with options instead of a URL.
    ///
    /// # Errors
    ///
    /// The driver's error for invalid options.
    pub fn with_options(options: ClientOptions, database: &str) -> mongodb::error::Result<Self> {
        let store = Self::new(Client::with_options(options.clone())?.database(database));
        Ok(Self { client_options: Some(Arc::new(options)), ..store })
    }

    /// The database of the outbox, for your own requests outside a transaction.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Returns the same outbox on new clients, for a relay and for its handlers. Returns `None` if the options are unknown.
    pub(crate) fn on_own_clients(&self, handler_connections: Option<u32>) -> Result<Option<(Self, Self)>> {
        let Some(options) = &self.client_options else { return Ok(None) };
        let reopen = |connections: Option<u32>| -> Result<Self> {
            let mut options = ClientOptions::clone(options);
            options.max_pool_size = connections.or(options.max_pool_size);
            options.min_pool_size = None;
            options.max_idle_time.get_or_insert(IDLE_TIMEOUT);
            let client = Client::with_options(options).map_err(|error| store_error(&error))?;
            let database = client.database(self.database.name());
            Ok(Self { db: self.db.through(&database), database, ..self.clone() })
        };
        let relay = Self { watcher: Watcher::on_own_client(), ..reopen(Some(MAX_RELAY_CONNECTIONS))? };
        Ok(Some((relay, reopen(handler_connections)?)))
    }

    /// Replaces the [`database`](Self::database) for the application's own requests.
    pub(crate) fn map_database(self, map: impl FnOnce(Database) -> Database) -> Self {
        Self { database: map(self.database), ..self }
    }

    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }
}
