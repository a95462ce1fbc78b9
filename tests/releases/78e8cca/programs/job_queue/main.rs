//! Hands events to the job engine apalis, for work that takes long or needs priorities.
//!
//! ```text
//! cargo run -p job-queue --features apalis
//! ```
//!
//! Two rules make it safe with any engine: return `Ok` only when the job is stored, and use the message id as the job's key.
//! Keep finished jobs for longer than an event can be retried, because their keys go with them. Jobs don't keep the order of events.

#![allow(clippy::print_stdout)]

use apalis::prelude::{BackendExt, BoxDynError, TaskBuilder, TaskSink, WorkerBuilder, WorkerContext};
use apalis_sqlite::{SqlitePool, SqliteStorage};
use outbox_seaorm::{StartOptions, State, append, prelude::*};
use sea_orm::{Database, DatabaseConnection, TransactionTrait};
use std::time::Duration;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = none)]
struct OrderPlaced {
    order_id: i32,
}

#[derive(Debug, Serialize, Deserialize)]
struct RenderInvoice {
    order_id: i32,
}

#[handler(id = "invoices.enqueue")]
async fn enqueue(
    event: OrderPlaced,
    State(jobs): State<SqlitePool>,
    message: &MessageContext,
) -> Result<(), HandlerError> {
    let job = TaskBuilder::new(RenderInvoice { order_id: event.order_id });
    // After a crash the handler runs again, and apalis ignores the second job.
    let job = job.idempotency_key(message.message_id().to_string()).build();
    Ok(SqliteStorage::new(&jobs).push_task(job).await?)
}

async fn render(job: RenderInvoice, worker: WorkerContext) -> Result<(), BoxDynError> {
    println!("rendering the invoice of order {}", job.order_id);
    Ok(worker.stop()?) // a service lets it run
}

/// The database of the service, and the database of the jobs.
async fn databases() -> Result<(DatabaseConnection, SqlitePool), BoxDynError> {
    let (db, jobs) =
        (Database::connect("sqlite::memory:").await?, SqlitePool::connect("sqlite::memory:").await?);
    SqliteStorage::setup(&jobs).await?;
    Ok((db, jobs))
}

async fn place_order(db: &DatabaseConnection) -> Result<(), BoxDynError> {
    let tx = db.begin().await?;
    append(&tx, OrderPlaced { order_id: 42 }).await?; // next to the changes of your service
    Ok(tx.commit().await?)
}

#[tokio::main]
async fn main() -> Result<(), BoxDynError> {
    let (db, jobs) = databases().await?;
    let relay = StartOptions::new().state(jobs.clone()).start(&db).await?;
    place_order(&db).await?;
    let queue = SqliteStorage::new(&jobs).poll_with_interval(Duration::from_millis(100));
    WorkerBuilder::new("invoices").backend(queue).build(render).run().await?;
    Ok(relay.shutdown().await?)
}

#[test]
fn the_job_runs() {
    main().unwrap();
}

#[tokio::test]
async fn a_repeated_call_stores_one_job() -> Result<(), BoxDynError> {
    let (db, jobs) = databases().await?;
    let mut relay = StartOptions::new().state(jobs.clone()).test_relay(&db).await?;
    place_order(&db).await?;
    relay.crash_at(outbox_seaorm::testing::FaultPoint::AfterHandler);
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    let stored: i64 = sea_orm::sqlx::query_scalar("SELECT COUNT(*) FROM Jobs").fetch_one(&jobs).await?;
    assert_eq!((drained.crashes, stored), (1, 1));
    Ok(())
}
