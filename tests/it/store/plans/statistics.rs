//! Gives the tables statistics that no longer match their contents.

use crate::store::cost::store_many;
use outbox_core::Envelope;
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::placed_many,
    subject::Sql,
};
use sea_orm::{ConnectionTrait, Statement};

/// Tables that grow.
pub(super) const LARGE: [&str; 5] =
    ["outbox", "outbox_attempts", "outbox_keys", "outbox_deliveries", "outbox_delivery_attempts"];

/// The rows of each state that are added to both tables.
pub(super) const ROWS: i32 = 2_000;
const KEYS: usize = 100;

/// What the tables held when they were analysed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Analysed {
    Empty,
    /// Only delivered events. This is the normal state of a healthy outbox.
    Aged,
    /// Only waiting events.
    Backlog,
    /// Only scheduled events of one type, without ordering keys.
    Reminders,
    /// Only the pages of deleted rows. This is the normal state of the deliveries. PostgreSQL then expects one row in a table
    /// of any size, whereas it estimates the rows of an `Empty` one from its pages.
    Drained,
}

impl Analysed {
    /// The states that are tested on every database. `Drained` is only for PostgreSQL.
    pub(super) const ALL: [Self; 4] = [Self::Empty, Self::Aged, Self::Backlog, Self::Reminders];

    /// Leaves these statistics, and waiting rows behind delivered or deleted ones, in the outbox and in the deliveries.
    pub(super) async fn prepare(self, database: &TestDatabase) {
        truncate(database).await;
        if self == Self::Empty {
            freeze_statistics(database).await;
        }
        add_waiting_rows(database).await;
        for table in ["outbox", "outbox_deliveries"].into_iter().filter(|_| self == Self::Reminders) {
            let later =
                "SET ordered = 0, ordering_key = NULL, available_at = '2100-01-01', turn_at = '2100-01-01'";
            run(database, &format!("UPDATE {table} {later}")).await;
        }
        if matches!(self, Self::Backlog | Self::Reminders) {
            freeze_statistics(database).await;
        }
        for table in ["outbox", "outbox_deliveries"] {
            let finish = "SET status = 'dispatched', attempts = 1, claims = 1, finished_at = created_at";
            run(database, &format!("UPDATE {table} {finish}")).await;
        }
        if self == Self::Drained {
            empty(database).await;
        }
        if matches!(self, Self::Aged | Self::Drained) {
            freeze_statistics(database).await;
        }
        add_waiting_rows(database).await;
    }
}

/// Deletes all rows. On PostgreSQL the tables keep their pages, so its planner still takes them for large.
pub(in crate::store) async fn empty(database: &TestDatabase) {
    let others = ["outbox_effects", "outbox_inbox", "outbox_control WHERE kind NOT IN ('lock', 'version')"];
    for table in LARGE.into_iter().chain(others) {
        run(database, &format!("DELETE FROM {table}")).await;
    }
}

async fn truncate(database: &TestDatabase) {
    empty(database).await;
    if database.backend == Backend::Postgres {
        run(database, &format!("TRUNCATE {}", LARGE.join(", "))).await;
    }
}

/// Analyses the tables, and prevents later updates of the statistics.
pub(super) async fn freeze_statistics(database: &TestDatabase) {
    for table in LARGE {
        let statements = match database.backend {
            Backend::Postgres => vec![
                format!("ALTER TABLE {table} SET (autovacuum_enabled = false)"),
                format!("VACUUM (ANALYZE, TRUNCATE false) {table}"),
            ],
            Backend::MySql => vec![
                format!("ALTER TABLE {table} STATS_PERSISTENT = 1, STATS_AUTO_RECALC = 0"),
                format!("ANALYZE TABLE {table}"),
            ],
            Backend::Sqlite => vec![format!("ANALYZE {table}")],
        };
        for sql in statements {
            run(database, &sql).await;
        }
    }
}

/// Adds the same rows to both tables. A quarter of them has no ordering key.
async fn add_waiting_rows(database: &TestDatabase) {
    let with_key = |(n, row): (usize, Envelope)| match n % 4 {
        0 => row,
        _ => row.with_ordering_key(&format!("key-{}", n / 4 % KEYS)),
    };
    let rows: Vec<_> = placed_many(ROWS).into_iter().enumerate().map(with_key).collect();
    store_many(&Sql::new(database), &rows).await;
    let columns = "message_id, event_type, event_version, ordering_key, ordered, occurred_at, created_at, payload_bytes, headers,
        payload, available_at, turn_at";
    let copy = format!(
        "INSERT INTO outbox_deliveries ({columns}) SELECT {columns} FROM outbox WHERE finished_at IS NULL"
    );
    run(database, &copy).await;
}

/// Gives each event a failure.
pub(super) async fn add_history(database: &TestDatabase) {
    let failures =
        "INSERT INTO outbox_attempts (outbox_id, message_id, attempt, relay, error_class, error, fingerprint,
            first_failed_at, failed_at)
        SELECT id, message_id, 1, 'relay', 'transient', 'busy', 1, created_at, created_at FROM outbox";
    run(database, failures).await;
}

async fn run(database: &TestDatabase, sql: &str) {
    let statement = Statement::from_string(database.db.get_database_backend(), sql);
    database.db.query_all_raw(statement).await.unwrap();
}
