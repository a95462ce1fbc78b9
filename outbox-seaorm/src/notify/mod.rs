//! Wake-ups between processes, on PostgreSQL.
//!
//! Without them, a relay finds rows of other processes by polling, within
//! [`poll_max`](outbox_core::RelayConfig::poll_max). With [`forward_wakeups`] in each process that saves and
//! [`receive_wakeups`] in each process with a relay, it finds them within milliseconds.
//! [`StartOptions::wake_across_processes`](crate::StartOptions::wake_across_processes) runs both. Spawn them yourself to receive on
//! another connection than the application's, for example past a pooler:
//!
//! ```no_run
//! # async fn run(db: sea_orm::DatabaseConnection) {
//! use outbox_seaorm::notify;
//!
//! tokio::spawn(notify::forward_wakeups(db.clone()));
//! tokio::spawn(notify::receive_wakeups(db));
//! # }
//! ```
//!
//! A wake-up names only the outboxes that have got due events, and is sent after the commit as a statement of its own on `db`: a NOTIFY inside the transaction
//! would make all transactions of the database wait for each other's commits. At most one is sent every two milliseconds,
//! however many commits there are.
//!
//! Wake-ups are an optimization. If one is lost, polling finds the rows. Forged ones cause needless queries, at most 20 a second
//! while they find nothing.

mod listener;

use crate::{
    connection::WatchedPool,
    sql::{
        Dialect,
        names::TableNames,
        template::{Params, statement},
    },
    store::{SeaOrmStore, control::connections::is_sharing, convert::store_error},
};
use listener::Listener;
use outbox_core::{
    StoreError, StoreErrorKind,
    spi::{LocalCommits, OutboxName, log, wake_local_relays, wake_local_relays_of},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use std::{convert::Infallible, time::Duration};
use tokio::time::sleep;

/// Minimum time between sending two PostgreSQL notifications, and between two wake-ups of relays by received
/// notifications.
const MIN_INTERVAL: Duration = Duration::from_millis(2);

/// The longest payload that PostgreSQL accepts in a notification.
const MAX_PAYLOAD_BYTES: usize = 7_999;

const POOLED: &str = "a pooler in front of PostgreSQL can't pass on wake-ups, so relays find events of other processes by polling; call `notify::receive_wakeups` with a connection to the server itself";

/// How often a receiver checks whether the server has a connection for it.
const BUDGET_INTERVAL: Duration = Duration::from_millis(500);

/// Delay after a database error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Wakes the relays of other processes after commits in this process, until the future is dropped. Run it once per process,
/// in a task of its own.
///
/// # Errors
///
/// At the start, if the database isn't PostgreSQL. It logs this error as well. If the database is unreachable, it retries
/// every second.
///
/// # Cancel safety
///
/// Drop it to stop it; at most one wake-up is lost.
pub async fn forward_wakeups(db: DatabaseConnection) -> Result<Infallible, StoreError> {
    forward_wakeups_for(db, TableNames::new()).await
}

/// As [`forward_wakeups`], for other table names.
///
/// # Errors
///
/// See [`forward_wakeups`].
pub async fn forward_wakeups_for(
    db: DatabaseConnection,
    tables: TableNames,
) -> Result<Infallible, StoreError> {
    let (dialect, notify) = notify_sql(&db)?;
    let names = tables.for_backend(dialect.backend);
    let db = WatchedPool::new(db);
    let mut commits = LocalCommits::subscribe();
    loop {
        let payload = payload_of(commits.next_outboxes().await);
        let params = Params::default().with("channel", channel(tables)).with("payload", payload);
        match db.query_one_raw(statement(dialect.backend, &names, notify, &params)).await {
            Ok(_) => sleep(MIN_INTERVAL).await,
            Err(error) => {
                log!(warn, %error, "cannot wake the relays of other processes; they find new rows by polling");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Wakes the relays of this process after commits in other processes, until the future is dropped. It uses one connection
/// outside the pool of `db`, and reconnects if that is lost.
///
/// That connection must go to the server itself, because a pooler such as PgBouncer can't pass on wake-ups.
///
/// # Errors
///
/// If the database isn't PostgreSQL, or `db` goes through a pooler. It logs these errors as well. If the database is
/// unreachable, it retries every second.
///
/// # Cancel safety
///
/// Drop it to stop it and close the connection.
pub async fn receive_wakeups(db: DatabaseConnection) -> Result<Infallible, StoreError> {
    receive_wakeups_for(db, TableNames::new()).await
}

/// As [`receive_wakeups`], for other table names.
///
/// # Errors
///
/// See [`receive_wakeups`].
pub async fn receive_wakeups_for(
    db: DatabaseConnection,
    tables: TableNames,
) -> Result<Infallible, StoreError> {
    notify_sql(&db)?;
    let channel = channel(tables);
    loop {
        let result: Result<(), DbErr> = async {
            let Some(mut listener) = Listener::connect(&db, &channel).await? else { return Ok(()) };
            // Wake-ups that were sent before the connection are lost.
            wake_local_relays();
            loop {
                sleep(MIN_INTERVAL).await;
                listener.next().await?.iter().for_each(|payload| wake_relays_named_in(payload));
            }
        }
        .await;
        let Err(error) = result else {
            return Err(refused(POOLED));
        };
        log!(warn, %error, "cannot receive wake-ups of other processes; relays poll until the connection is back");
        sleep(RETRY_DELAY).await;
    }
}

/// Receives wake-ups for the relays of a store, except while they share the application's pool because the server lacks connections.
pub(crate) async fn receive_within_budget(store: SeaOrmStore) {
    let until_sharing_is = async |wanted: bool| {
        while is_sharing(&store) != wanted {
            sleep(BUDGET_INTERVAL).await;
        }
    };
    loop {
        until_sharing_is(false).await;
        tokio::select! {
            _ = receive_wakeups_for(store.connection().clone(), store.names.names()) => return,
            () = until_sharing_is(true) => {}
        }
    }
}

/// Encodes the outboxes of a wake-up. The empty payload stands for all outboxes.
fn payload_of(outboxes: Option<Vec<OutboxName>>) -> String {
    let payload = outboxes.and_then(|outboxes| serde_json::to_string(&outboxes).ok());
    payload.filter(|payload| payload.len() <= MAX_PAYLOAD_BYTES).unwrap_or_default()
}

fn wake_relays_named_in(payload: &str) {
    match serde_json::from_str::<Vec<OutboxName>>(payload) {
        Ok(outboxes) => outboxes.iter().for_each(|outbox| wake_local_relays_of(Some(outbox))),
        Err(_) => wake_local_relays(),
    }
}

/// Whether the database has wake-ups between processes.
pub(crate) fn is_supported(db: &DatabaseConnection) -> bool {
    Dialect::of(db.get_database_backend()).is_ok_and(|dialect| dialect.notify.is_some())
}

fn notify_sql(db: &DatabaseConnection) -> Result<(&'static Dialect, &'static str), StoreError> {
    let backend = db.get_database_backend();
    let dialect = Dialect::of(backend).map_err(|error| store_error("wake relays", error))?;
    let notify = dialect.notify.ok_or_else(|| {
        refused(&format!(
            "{} has no wake-ups between processes; remove `notify::forward_wakeups` and `notify::receive_wakeups`, relays poll instead",
            backend.as_str()
        ))
    })?;
    Ok((dialect, notify))
}

/// Creates a setup error and logs it, because the result of a spawned task is rarely read.
fn refused(text: &str) -> StoreError {
    log!(warn, "{text}");
    StoreError::new(StoreErrorKind::Setup, text)
}

/// Returns the name of the NOTIFY channel. Tables of the same name in two schemas share a channel.
fn channel(tables: TableNames) -> String {
    tables.raw("outbox")
}
