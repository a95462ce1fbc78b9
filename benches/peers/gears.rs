//! cf-gears-toolkit-db: partitions with cursors, on the same SeaORM and driver.
#[allow(dead_code, unused_imports)]
#[path = "../src/peers/mod.rs"]
mod peers;

use peers::{
    ATTEMPTS, BACKLOG, BACKOFF, BATCH, Calls, Command, EFFECTS, LEASE, ORDERS, Sink, Trouble, cannot,
    command, effects, measure_saves, ready, sustained,
};
use sea_orm::{ConnectionTrait, Database, DatabaseExecutor, DbBackend, Set, Statement};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};
use toolkit_db::{
    ConnectOpts, Db, DbError, connect_db,
    migration_runner::run_migrations_for_testing,
    outbox::{
        self, HandlerResult, LeaseConfig, LeasedMessageHandler, MessageResult, Outbox, OutboxHandle,
        OutboxMessage, OutboxProfile, Partitions, Record, Records, TransactionalHandler, WorkerTuning,
        outbox_migrations,
    },
    secure::{AccessScope, secure_insert},
};

const PAYLOAD_TYPE: &str = "application/json;orders.placed.v1";

mod order {
    use sea_orm::entity::prelude::*;
    use toolkit_db::secure::Scopable;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, Scopable)]
    #[sea_orm(table_name = "bench_orders")]
    #[secure(unrestricted)]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub cents: i64,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Serialize, Deserialize)]
struct OrderPlaced {
    order_id: u64,
    note: String,
}

/// Handlers of the usual workload wait for the database, so it has as many partitions as the pool can serve.
fn partitions(command: Command) -> u16 {
    if let Command::Usual(_) = command { 16 } else { 4 }
}

fn partition_of(number: u64, command: Command) -> u32 {
    let key = if let Command::Usual(usual) = command { number % usual.keys } else { number };
    u32::try_from(key % u64::from(partitions(command))).expect("a partition")
}

fn payload_of(order_id: u64, command: Command) -> Vec<u8> {
    serde_json::to_vec(&OrderPlaced { order_id, note: "x".repeat(command.padding()) }).expect("JSON")
}

fn number_of(message: &OutboxMessage) -> u64 {
    serde_json::from_slice::<OrderPlaced>(&message.payload).expect("an event").order_id
}

/// Writes a row for each event, in the transaction that moves the cursor past all events of a batch.
struct Write {
    sink: Arc<Sink>,
    calls: Calls,
}

#[async_trait::async_trait]
impl TransactionalHandler for Write {
    async fn handle(&self, tx: &DatabaseExecutor<'_>, messages: &[OutboxMessage]) -> HandlerResult {
        for part in messages.chunks(self.calls.of_an_insert()) {
            let numbers: Vec<_> = part.iter().map(number_of).collect();
            let values = numbers.iter().map(|number| number.cast_signed().into());
            let insert = Statement::from_sql_and_values(DbBackend::Postgres, effects(part.len()), values);
            tx.execute_raw(insert).await.expect("rows");
            for number in numbers {
                self.sink.handled(number);
            }
        }
        HandlerResult::Success
    }
}

struct Note(Arc<Sink>);

#[async_trait::async_trait]
impl LeasedMessageHandler for Note {
    async fn handle(&self, message: &OutboxMessage) -> MessageResult {
        let number = number_of(message);
        let pause = self.0.pause(number);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if self.0.handled(number) {
            MessageResult::Ok
        } else if message.attempts + 1 < i16::try_from(ATTEMPTS).expect("a few") {
            MessageResult::Retry
        } else {
            MessageResult::Reject("it always fails".to_owned())
        }
    }
}

/// Commits a business row and its event, and wakes the workers if they run.
async fn save(db: Db, outbox: Arc<Outbox>, number: u64, command: Command) {
    let transaction = outbox::in_transaction(&db, |tx| {
        Box::pin(async move {
            let row = order::ActiveModel { cents: Set(100), ..Default::default() };
            secure_insert::<order::Entity>(row, &AccessScope::allow_all(), tx).await.expect("a row");
            let record = Record::to("orders", partition_of(number, command))
                .payload(payload_of(number, command), PAYLOAD_TYPE);
            let wake = outbox.enqueue(tx, record.build().expect("a record")).await.expect("an event");
            Ok::<_, DbError>(((), wake))
        })
    });
    transaction.await.expect("a commit");
}

/// Starts the workers with the profile for throughput. With the last argument `single`, each event has its own commit.
async fn start_sustained(db: &Db, sink: Arc<Sink>, command: Command) -> anyhow::Result<OutboxHandle> {
    let builder = Outbox::builder(db.clone()).profile(OutboxProfile::high_throughput());
    let builder = match std::env::args().next_back().as_deref() {
        _ if command.has_default_settings() => Outbox::builder(db.clone()),
        Some("batches") => builder,
        // A processor otherwise pauses between two full batches.
        Some("single") => builder.processor_tuning(
            WorkerTuning::processor_high_throughput().batch_size(1).min_interval(Duration::ZERO).active_interval(Duration::ZERO),
        ),
        other => anyhow::bail!("unknown handler {other:?}"),
    };
    let queue = builder.queue("orders", Partitions::of(partitions(command)));
    Ok(queue.batch_transactional(Write { sink, calls: Calls::Loop }).start().await?)
}

/// Starts the workers with the profile for throughput, or for latency if the task measures that. The pauses between full
/// batches are shortened.
async fn start(db: &Db, sink: &Arc<Sink>, command: Command) -> anyhow::Result<OutboxHandle> {
    let (profile, processor) = match command {
        Command::Latency(_) => (OutboxProfile::low_latency(), WorkerTuning::processor_low_latency()),
        _ => (OutboxProfile::high_throughput(), WorkerTuning::processor_high_throughput()),
    };
    let is_killed = matches!(command, Command::Work(_));
    let lease = if is_killed {
        LeaseConfig { duration: LEASE, headroom: Duration::from_secs(1) }
    } else {
        LeaseConfig::default()
    };
    let idle = if is_killed { Duration::from_millis(100) } else { processor.idle_interval };
    let processor = processor
        .batch_size(if let Command::Usual(usual) = command { usual.calls.of_a_commit() } else { BATCH })
        .active_interval(Duration::from_millis(1))
        .idle_interval(idle)
        .retry_base(BACKOFF);
    let queue = Outbox::builder(db.clone())
        .profile(profile)
        .processors(partitions(command).into())
        .processor_tuning(processor)
        .sequencer_tuning(WorkerTuning::sequencer_low_latency().batch_size(2_000))
        .queue("orders", Partitions::of(partitions(command)));
    let builder = match command {
        Command::Usual(usual) => queue.batch_transactional(Write { sink: sink.clone(), calls: usual.calls }),
        _ => queue.leased(Note(sink.clone())).lease(lease).done(),
    };
    let handle = builder.start().await?;
    Ok(handle)
}

/// Returns an outbox that stores events and delivers none. Only a start registers the queue, so the workers run briefly.
async fn without_workers(db: &Db, command: Command) -> anyhow::Result<Arc<Outbox>> {
    let handle = start(db, &Arc::new(Sink::new(command)), command).await?;
    let outbox = Arc::clone(handle.outbox());
    handle.stop().await;
    Ok(outbox)
}

/// Stores events for the next start.
async fn backlog(db: &Db, events: u64, command: Command) -> anyhow::Result<()> {
    let outbox = without_workers(db, command).await?;
    for first in (0..events).step_by(usize::try_from(BACKLOG)?) {
        let mut records = Records::to("orders").payload_type(PAYLOAD_TYPE);
        for number in first..events.min(first + BACKLOG) {
            records = records.push(partition_of(number, command), payload_of(number, command));
        }
        outbox.enqueue_batch(&db.conn()?, records.build()?).await?.discard();
    }
    Ok(())
}

async fn until_done(sink: &Sink, events: u64) {
    while !sink.is_done(events) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn create_table(sql: &str) -> anyhow::Result<()> {
    Database::connect(std::env::var("DATABASE_URL")?).await?.execute_unprepared(sql).await?;
    Ok(())
}

async fn dead_letters() -> anyhow::Result<u64> {
    let db = Database::connect(std::env::var("DATABASE_URL")?).await?;
    let count = "SELECT count(*) FROM toolkit_outbox_dead_letters";
    let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, count)).await?;
    Ok(u64::try_from(row.expect("a row").try_get_by_index::<i64>(0)?)?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let command = command(&std::env::args().skip(1).collect::<Vec<_>>());
    let options = ConnectOpts { max_conns: Some(command.connections()), ..Default::default() };
    let db = connect_db(&std::env::var("DATABASE_URL")?, options).await?;
    run_migrations_for_testing(&db, outbox_migrations()).await?;
    create_table(ORDERS).await?;
    let sink = Arc::new(Sink::new(command));
    let events = command.events();
    match command {
        Command::Fill(_) => backlog(&db, events, command).await?,
        Command::Work(_) => {
            ready();
            let _handle = start(&db, &sink, command).await?;
            std::future::pending::<()>().await;
        }
        Command::Drain(..) | Command::Order(..) | Command::Usual(_) => {
            create_table(EFFECTS).await?;
            backlog(&db, events, command).await?;
            let started = ready();
            let _handle = start(&db, &sink, command).await?;
            until_done(&sink, events).await;
            sink.report(command, started, 0);
        }
        Command::Enqueue(saves, 1) => {
            let outbox = without_workers(&db, command).await?;
            measure_saves(saves, move |number| save(db.clone(), outbox.clone(), number, command)).await;
        }
        Command::Enqueue(..) => cannot("this program saves one event with each row"),
        Command::Sustained(size) => {
            create_table(EFFECTS).await?;
            let handle = start_sustained(&db, sink, command).await?;
            let outbox = Arc::clone(handle.outbox());
            sustained::run(size, move |number| save(db.clone(), outbox.clone(), number, command)).await;
            handle.stop().await;
        }
        Command::Latency(load) => {
            let handle = start(&db, &sink, command).await?;
            let started = ready();
            let mut tick = tokio::time::interval(load.pause());
            for n in 0..events {
                tick.tick().await;
                let outbox = Arc::clone(handle.outbox());
                save(db.clone(), outbox, n, command).await;
                sink.times().expect("recorded times").committed(n);
            }
            until_done(&sink, events).await;
            if load.trouble == Trouble::Fails {
                tokio::time::sleep(BACKOFF * 2_u32.pow(ATTEMPTS)).await;
            }
            sink.report(command, started, dead_letters().await?);
        }
    }
    std::process::exit(0);
}
