//! Databases as they run in production: cancelled calls, broken connections, failovers, locks and unusual setups.

/// The public functions that use a database.
mod calls;

/// Calls that are dropped at each of their waits, or lose their connection at each request.
mod interrupted;

/// The forms of a save in the caller's transaction.
mod save_forms;

/// Saves that are cancelled in the caller's transaction, alone and alongside its other statements.
mod cancelled_saves;

/// Saves that are cancelled in a plain transaction of SeaORM.
mod plain_transactions;

/// The program that shows SeaORM's faults without this library.
#[allow(dead_code, clippy::print_stdout)] // Its `main`.
#[path = "../../../upstream/seaorm_nested_transactions.rs"]
mod upstream;

/// Handler calls that are cancelled while they use a pool.
mod cancelled_calls;

/// Connections that fall silent, and machines that vanish.
mod silent;

/// Setups and locks of the tables of deliveries.
mod delivery_tables;

/// Servers that crash, stop or become a standby.
mod failover;

/// Rows that another transaction has locked.
mod locks;

/// The locks that relays and operators can add to the application's transactions on MySQL.
mod gap_locks;

/// What the transactions of the store lock and change.
mod transactions;

/// How errors of the database are classified and reported.
mod errors;

/// The application's own transactions and sessions.
mod neighbours;

/// PostgreSQL's function that claims ordered rows in one request.
mod claim_function;

/// How many sessions a relay has, and that they end.
mod sessions;

/// Setups with which events could be hidden, stuck or out of order.
mod setups;

/// Setups that make a start fail.
mod risks;

/// Healthy starts, in which no statement fails.
mod quiet_starts;

/// Relays that meet a sequence of ids that is behind.
mod switches;

/// The search path and row-level security of PostgreSQL.
mod tenants;

/// The writers of one SQLite file.
mod writers;

use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, HandlerError, OutboxStore, Relay, RelayConfig, Router,
    observe::ClaimedRow,
    spi::{LeaseToken, Recovery},
};
use outbox_seaorm::{
    HandlerPool, SeaOrmStore, Tx,
    doctor::{DoctorOptions, Finding, examine},
};
use outbox_tests::{
    conformance::{When, request},
    database::count,
    events::{OrderPlaced, placed},
    running::fast,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use std::time::Duration;

async fn execute(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// The first column of all rows, as text.
async fn texts(db: &impl ConnectionTrait, column: &str, from: &str) -> Vec<String> {
    let backend = db.get_database_backend();
    let sql = format!(
        "SELECT CAST({column} AS {}) {from}",
        if backend == DbBackend::MySql { "CHAR" } else { "text" }
    );
    let rows = db.query_all_raw(Statement::from_string(backend, sql)).await.unwrap();
    rows.iter().map(|row| row.try_get_by_index(0).unwrap()).collect()
}

/// An event with an ordering key.
fn keyed(order: i32, key: &str) -> Envelope {
    placed(order).with_ordering_key(key)
}

/// Events of different orders; every second one has its own ordering key.
fn mixed(orders: std::ops::Range<i32>) -> Vec<Envelope> {
    orders
        .map(|order| if order % 2 == 0 { placed(order) } else { keyed(order, &order.to_string()) })
        .collect()
}

/// Polls fast, and soon recovers rows. A slow machine can lose such a lease, so it suits no single pass or count of attempts.
fn short_lease() -> RelayConfig {
    RelayConfig { lease: Duration::from_secs(2), ..fast() }
}

fn accepting(db: &DatabaseConnection) -> Relay<SeaOrmStore> {
    accepting_despite(db, "")
}

/// The same, with risks that it accepts.
fn accepting_despite(db: &DatabaseConnection, risks: &str) -> Relay<SeaOrmStore> {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let router = Router::builder().accept_risk(risks).on("tests.accept", accept).build().unwrap();
    Relay::new(SeaOrmStore::new(db.clone()), router).with_config(fast())
}

/// A relay whose handler adds a ticket for each event, with `Tx`. Their ids show the order.
fn booking(db: &DatabaseConnection, handlers: &DatabaseConnection) -> Relay<SeaOrmStore> {
    let book = |event: OrderPlaced, tx: Tx| async move {
        let sql = format!("INSERT INTO tickets (state, lock_version) VALUES ('booked', {})", event.order_id);
        tx.begin().await?.execute_unprepared(&sql).await?;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().state(HandlerPool::new(handlers.clone())).on("tests.book", book);
    Relay::new(SeaOrmStore::new(db.clone()), router.build().unwrap()).with_config(fast())
}

async fn claim_ordered(
    subject: &Sql,
    limit: u32,
    now: Option<DateTime<Utc>>,
) -> (LeaseToken, Vec<ClaimedRow>) {
    let request = request(limit);
    let claimed =
        subject.store().claim_ordered(&request, Recovery::Beside { slots: 9, single: true }).when(now).await;
    (request.token, claimed.unwrap().rows)
}

async fn booked(db: &DatabaseConnection) -> Vec<String> {
    texts(db, "lock_version", "FROM tickets ORDER BY id").await
}

async fn until_unfinished(db: &DatabaseConnection, rows: i64) {
    let what = format!("{rows} rows are left");
    until(&what, async || count(db, "outbox WHERE status <> 'dispatched'").await.unwrap() == rows).await;
}

/// The doctor's findings with this code.
async fn findings(db: &DatabaseConnection, code: &str) -> Vec<Finding> {
    let diagnosis = examine(&SeaOrmStore::new(db.clone()), &DoctorOptions::default()).await.unwrap();
    diagnosis.findings.into_iter().filter(|finding| finding.code == code).collect()
}

/// The reason why a relay doesn't start.
async fn refusal(db: &DatabaseConnection) -> String {
    accepting(db).run(async {}).await.expect_err("it has started").to_string()
}
