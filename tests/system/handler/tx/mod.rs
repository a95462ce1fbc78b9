use outbox_core::{
    Envelope, ErrorClass, Handler, HandlerError, OutboxRow, PassReport, Relay, RelayConfig, RetryPolicy,
    Router, RouterBuilder,
};
use outbox_seaorm::{HandlerPool, OutboxTransaction, SeaOrmStore, Tx};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use std::time::Duration;

/// Effect and progress of a handler are committed together.
mod once;

/// Replays of dead letters.
mod replayed;

/// Rollbacks, and misuse of the transaction.
mod undone;

/// Lost commit responses, broken connections, lost leases and deadlocks.
mod faults;

/// The same while a backlog keeps the handler busy, and pools with hooks.
mod busy;

/// What a handler does harms no other call and no other user of its pool.
mod neighbours;

/// The functions of PostgreSQL that begin and end a call.
mod functions;

/// Handlers that call code which takes SeaORM's own transaction.
mod plain;

/// Streams, procedures and other ways in which the result of a statement is easy to miss.
mod unseen;

/// Batches that are called before their events are handed over.
mod direct_calls;

/// Messages that a consumer receives twice.
mod received;

/// Calls that wait for a connection.
mod waiting;

/// Calls that time out behind a pooler.
mod pooler;

/// All of that at random.
mod random;

type Fine = Result<(), HandlerError>;

/// Inserts a row for each call.
async fn effect(tx: &OutboxTransaction, event: &OrderPlaced, handler: &str) -> Result<(), DbErr> {
    let id = event.order_id;
    let sql = format!("INSERT INTO effects (handler, order_id) VALUES ('{handler}', {id})");
    tx.execute_unprepared(&sql).await.map(drop)
}

/// A handler that only has its effect.
async fn count(event: OrderPlaced, tx: Tx) -> Fine {
    Ok(effect(tx.begin().await?, &event, "count").await?)
}

/// A database with a table for effects.
struct Effects<'a> {
    database: &'a TestDatabase,
    subject: Sql,
    /// The pool of the handlers' transactions.
    pool: DatabaseConnection,
}

impl<'a> Effects<'a> {
    async fn new(database: &'a TestDatabase) -> Self {
        let effects = "CREATE TABLE effects (handler VARCHAR(20) NOT NULL, order_id INT NOT NULL)";
        database.db.execute_unprepared(effects).await.unwrap();
        Self { database, subject: Sql::new(database), pool: database.connect().await }
    }

    /// Also stores one order.
    async fn of_one(database: &'a TestDatabase) -> (Self, Envelope) {
        let (effects, order) = (Self::new(database).await, placed(1));
        effects.subject.append(std::slice::from_ref(&order)).await;
        (effects, order)
    }

    fn router(&self) -> RouterBuilder {
        Router::builder().state(HandlerPool::new(self.pool.clone()))
    }

    fn relay_of(&self, router: RouterBuilder) -> Relay<SeaOrmStore> {
        Relay::new(SeaOrmStore::new(self.database.db.clone()), router.build().unwrap())
            .with_config(impatient())
    }

    fn relay<A, H: Handler<A>>(&self, handler: H) -> Relay<SeaOrmStore> {
        self.relay_of(self.router().on("tests.effect", handler))
    }

    /// Runs one pass of a relay with one handler.
    async fn pass<A, H: Handler<A>>(&self, handler: H) -> PassReport {
        self.relay(handler).pass().await.unwrap()
    }

    async fn count(&self) -> i64 {
        self.database.count("effects").await
    }

    /// Class and message of a row's last error.
    async fn error(&self, order: &Envelope) -> (ErrorClass, String) {
        self.subject.row(order).await.last_error.unwrap()
    }

    async fn row(&self, order: &Envelope) -> OutboxRow {
        self.subject.row(order).await
    }
}

/// Retries without backoff.
fn impatient() -> RelayConfig {
    let retry = RetryPolicy { base: Duration::ZERO, cap: Duration::ZERO, ..RetryPolicy::default() };
    RelayConfig { retry, ..outbox_tests::running::fast() }
}
