//! hexeract-outbox: row claims, one mark an event.
#[allow(dead_code, unused_imports)]
#[path = "../src/peers/mod.rs"]
mod peers;

use hexeract_core::HandlerContext;
use hexeract_outbox::{
    ErasedHandler, Event, Handler, OutboxError, OutboxPublisher, OutboxWorker, OutboxWorkerConfig,
    TypedHandler,
};
use hexeract_outbox_sql::{
    PgOutboxPublisher, PgOutboxStore,
    postgres::{ensure_dead_letter_schema, ensure_schema},
};
use peers::{
    ATTEMPTS, BACKLOG, BACKOFF, BATCH, Command, EFFECT, EFFECTS, LEASE, ORDER, ORDERS, POOL, Sink, Trouble,
    cannot, command, measure_saves, ready, sustained,
};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Number of workers in the task `sustained`. With two connections for each, the pool still serves all producers.
const SUSTAINED_WORKERS: usize = 8;

#[derive(Serialize, Deserialize)]
struct OrderPlaced {
    order_id: u64,
    note: String,
}

impl Event for OrderPlaced {
    const EVENT_TYPE: &'static str = "orders.placed.v1";
}

fn task() -> Command {
    command(&std::env::args().skip(1).collect::<Vec<_>>())
}

/// With a pool, it writes a number of rows, each with its own commit. Its handlers get no transaction, so a row can be written twice.
struct Note(Arc<Sink>, Option<(PgPool, i64)>);

impl Handler<OrderPlaced> for Note {
    type Error = OutboxError;

    async fn handle(&self, event: OrderPlaced, _: &HandlerContext) -> Result<(), OutboxError> {
        if let Some((pool, rows)) = &self.1 {
            for row in 0..*rows {
                let number = event.order_id.cast_signed() * rows + row;
                sqlx::query(EFFECT).bind(number).execute(pool).await.expect("a row");
            }
        }
        let pause = self.0.pause(event.order_id);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if self.0.handled(event.order_id) {
            Ok(())
        } else {
            Err(OutboxError::Database("it always fails".into()))
        }
    }
}

/// Commits a business row and its event.
async fn save(pool: PgPool, publisher: Arc<PgOutboxPublisher>, order_id: u64, padding: usize) {
    let mut tx = pool.begin().await.expect("a transaction");
    sqlx::query(ORDER).bind(100_i64).fetch_one(&mut *tx).await.expect("a row");
    let event = OrderPlaced { order_id, note: "x".repeat(padding) };
    publisher.publish_in_tx(&mut tx, &event).await.expect("an event");
    tx.commit().await.expect("a commit");
}

fn work(pool: &PgPool, workers: usize, sink: &Arc<Sink>) -> anyhow::Result<()> {
    let rows = if std::env::args().any(|argument| argument == "three") { 3 } else { 1 };
    for _ in 0..workers {
        let mut handlers: HashMap<&'static str, Arc<dyn ErasedHandler>> = HashMap::new();
        let note = Note(
            sink.clone(),
            matches!(task(), Command::Usual(_) | Command::Sustained(_)).then(|| (pool.clone(), rows)),
        );
        handlers.insert(OrderPlaced::EVENT_TYPE, Arc::new(TypedHandler::new(note)));
        let defaults = OutboxWorkerConfig::default();
        // The lease of a row is that of its batch: one timeout for each row.
        let dispatch_timeout =
            if let Sink::Lines = **sink { LEASE / BATCH } else { defaults.dispatch_timeout };
        let config = OutboxWorkerConfig {
            batch_size: BATCH as usize,
            poll_interval: Duration::from_millis(20),
            min_cycle_delay: Duration::ZERO,
            max_attempts: ATTEMPTS,
            retry_base_delay: BACKOFF,
            dispatch_timeout,
            ..defaults
        };
        let config = if task().has_default_settings() { OutboxWorkerConfig::default() } else { config };
        let store =
            PgOutboxStore::new(pool.clone(), "hx_outbox")?.with_dead_letter("hx_outbox_dead_letter")?;
        tokio::spawn(OutboxWorker::new(store, handlers, config).run(CancellationToken::new()));
    }
    Ok(())
}

async fn count(pool: &PgPool, sql: &'static str) -> anyhow::Result<i64> {
    Ok(sqlx::query_scalar(sql).fetch_one(pool).await?)
}

async fn backlog(pool: &PgPool, events: u64) -> anyhow::Result<()> {
    let publisher = PgOutboxPublisher::new(pool.clone(), "hx_outbox")?;
    let padding = task().padding();
    for first in (0..events).step_by(usize::try_from(BACKLOG)?) {
        let mut tx = pool.begin().await?;
        for order_id in first..events.min(first + BACKLOG) {
            publisher.publish_in_tx(&mut tx, &OrderPlaced { order_id, note: "x".repeat(padding) }).await?;
        }
        tx.commit().await?;
    }
    sqlx::query("VACUUM ANALYZE hx_outbox").execute(pool).await?;
    Ok(())
}

/// Opens the pool, and creates the tables.
async fn connect(command: Command) -> anyhow::Result<sqlx::PgPool> {
    let options = sqlx::postgres::PgPoolOptions::new().max_connections(command.connections());
    let pool = options.connect(&std::env::var("DATABASE_URL")?).await?;
    ensure_schema(&pool, "hx_outbox").await?;
    ensure_dead_letter_schema(&pool, "hx_outbox").await?;
    sqlx::query(ORDERS).execute(&pool).await?;
    Ok(pool)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let command = task();
    let pool = connect(command).await?;
    let sink = Arc::new(Sink::new(command));
    let save = {
        let pool = pool.clone();
        let publisher = Arc::new(PgOutboxPublisher::new(pool.clone(), "hx_outbox")?);
        move |number| save(pool.clone(), publisher.clone(), number, command.padding())
    };
    match command {
        Command::Enqueue(saves, 1) => measure_saves(saves, save).await,
        Command::Enqueue(..) => cannot("this program saves one event with each row"),
        Command::Sustained(size) => {
            sqlx::query(EFFECTS).execute(&pool).await?;
            work(&pool, if command.has_default_settings() { 1 } else { SUSTAINED_WORKERS }, &sink)?;
            sustained::run(size, save).await;
        }
        Command::Fill(n) => backlog(&pool, n).await?,
        Command::Work(_) => {
            ready();
            work(&pool, 1, &sink)?;
            std::future::pending::<()>().await;
        }
        Command::Drain(n, workers) | Command::Order(n, workers) => {
            backlog(&pool, n).await?;
            let started = ready();
            work(&pool, workers, &sink)?;
            while count(&pool, "SELECT count(*) FROM hx_outbox WHERE delivered_at IS NULL").await? > 0 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            sink.report(command, started, 0);
        }
        Command::Usual(usual) if usual.calls != peers::Calls::Single || usual.keys == 1 => {
            cannot("it has neither batches nor an order");
        }
        Command::Usual(usual) => {
            sqlx::query(EFFECTS).execute(&pool).await?;
            backlog(&pool, usual.events).await?;
            let started = ready();
            // Each worker holds a connection, and its handler needs another one.
            work(&pool, POOL as usize / 2, &sink)?;
            while !sink.is_done(usual.events) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            sink.report(command, started, 0);
        }
        Command::Latency(load) => {
            work(&pool, 1, &sink)?;
            let started = ready();
            let mut tick = tokio::time::interval(load.pause());
            for n in 0..load.events() {
                tick.tick().await;
                save(n).await;
                sink.times().expect("recorded times").committed(n);
            }
            while !sink.is_done(load.events()) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            if load.trouble == Trouble::Fails {
                tokio::time::sleep(BACKOFF * 2_u32.pow(ATTEMPTS)).await;
            }
            let dead = count(&pool, "SELECT count(*) FROM hx_outbox_dead_letter").await?;
            sink.report(command, started, u64::try_from(dead)?);
        }
    }
    Ok(())
}
