//! riverqueue: a job queue whose jobs can be inserted and completed in the application's transactions.
#[allow(dead_code, unused_imports)]
#[path = "../src/peers/mod.rs"]
mod peers;

use peers::{Command, EFFECT, EFFECTS, ORDER, ORDERS, cannot, command, measure_saves, sustained};
use riverqueue::{
    Client, Error, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome, Workers,
    database::begin_postgres,
    migrate::PostgresMigrator,
    sqlx::{self, PgPool, postgres::PgPoolOptions},
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The most concurrent jobs, which is also the most jobs of one fetch.
const WORKERS: usize = 100;
/// The shortest time between two fetches. The default of 100 ms would limit the rate to 1,000 jobs a second.
const FETCH_COOLDOWN: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Serialize, Deserialize, JobArgs)]
#[river(kind = "order_placed")]
struct OrderPlaced {
    order_id: u64,
    note: String,
}

/// Commits a business row and its job.
async fn save(pool: PgPool, client: Client, order_id: u64, padding: usize) {
    let mut tx = begin_postgres(&pool).await.expect("a transaction");
    sqlx::query(ORDER).bind(100_i64).fetch_one(&mut *tx).await.expect("a row");
    client.insert(OrderPlaced { order_id, note: "x".repeat(padding) }).tx(&mut tx).await.expect("a job");
    tx.commit().await.expect("a commit");
}

/// Writes a row, in the transaction that completes the job.
async fn write(pool: PgPool, context: WorkContext, order_id: u64) -> Result<WorkOutcome, Error> {
    let mut tx = begin_postgres(&pool).await?;
    sqlx::query(EFFECT).bind(order_id.cast_signed()).execute(&mut *tx).await?;
    sustained::handled(order_id);
    context.job_complete_tx(&mut tx).await?;
    tx.commit().await?;
    Ok(WorkOutcome::Complete)
}

fn working_client(pool: PgPool, command: Command) -> anyhow::Result<Client> {
    let (mut builder, mut queue) = (Client::builder(pool.clone()), QueueConfig::new(WORKERS));
    if !command.has_default_settings() {
        builder = builder.fetch_cooldown(FETCH_COOLDOWN);
        // A job whose notification was suppressed waits for the next poll, by default for a second.
        queue = queue.with_fetch_poll_interval(FETCH_COOLDOWN);
    }
    let mut workers = Workers::new();
    workers.add_fn(move |context, job: Job<OrderPlaced>| write(pool.clone(), context, job.args.order_id))?;
    Ok(builder.workers(workers).queue("default", queue).build()?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let command = command(&std::env::args().skip(1).collect::<Vec<_>>());
    let options = PgPoolOptions::new().max_connections(command.connections());
    let pool = options.connect(&std::env::var("DATABASE_URL")?).await?;
    PostgresMigrator::new(pool.clone()).migrate_up().await?;
    for table in [ORDERS, EFFECTS] {
        sqlx::query(table).execute(&pool).await?;
    }
    let save_with = |client: Client| {
        let pool = pool.clone();
        move |number| save(pool.clone(), client.clone(), number, command.padding())
    };
    match command {
        Command::Enqueue(saves, 1) => {
            measure_saves(saves, save_with(Client::builder(pool.clone()).build()?)).await
        }
        Command::Sustained(size) => {
            let client = working_client(pool.clone(), command)?;
            let mut running = client.start()?;
            sustained::run(size, save_with(client)).await;
            running.stop().await?;
        }
        _ => cannot("this program doesn't implement the task"),
    }
    Ok(())
}
