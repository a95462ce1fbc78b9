//! cf-gears-toolkit-db: partitions with cursors, on the same SeaORM and driver.
#[allow(dead_code, unused_imports)]
#[path = "../../../src/peers/mod.rs"]
mod peers;

use peers::{
    ATTEMPTS, BACKLOG, BACKOFF, BATCH, Calls, Command, EFFECTS, LEASE, POOL, PRODUCERS, Sink, Trouble, answer_rate,
    command, effects, padding, ready,
};
use sea_orm::{ConnectionTrait, Database, DatabaseExecutor, DbBackend, Statement};
use std::{sync::Arc, time::Duration};
use toolkit_db::outbox::{
    self, HandlerResult, LeaseConfig, LeasedMessageHandler, MessageResult, Outbox, OutboxError, OutboxHandle,
    OutboxMessage, OutboxProfile, Partitions, Records, TransactionalHandler, Wake, WorkerTuning, outbox_migrations,
};
use toolkit_db::{ConnectOpts, Db, DbError, connect_db, migration_runner::run_migrations_for_testing};

/// Handlers of the usual workload wait for the database, so it has as many partitions as the pool can serve.
fn partitions(command: Command) -> u16 {
    if let Command::Usual(_) = command { 16 } else { 4 }
}

fn number_of(message: &OutboxMessage) -> u64 {
    let text = std::str::from_utf8(&message.payload).expect("text");
    text.split(',').next().and_then(|number| number.parse().ok()).expect("a number")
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
            let values = part.iter().map(|message| number_of(message).cast_signed().into());
            let insert = Statement::from_sql_and_values(DbBackend::Postgres, effects(part.len()), values);
            tx.execute_raw(insert).await.expect("rows");
            part.iter().for_each(|message| _ = self.sink.handled(number_of(message)));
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

/// What is stored is told at once, or only found by a later start.
#[derive(Clone, Copy, PartialEq)]
enum Told {
    AtOnce,
    Never,
}

/// One transaction for so many events. Who drops a wake loses it: its partition waits a minute to be looked at.
async fn publish(
    db: Db,
    outbox: Arc<Outbox>,
    (from, to): (u64, u64),
    (each, told): (u64, Told),
    sink: Option<Arc<Sink>>,
) -> anyhow::Result<()> {
    let other = |error: OutboxError| DbError::Other(anyhow::anyhow!("{error}"));
    let command = command(&std::env::args().skip(1).collect::<Vec<_>>());
    let keys = if let Command::Usual(usual) = command { usual.keys } else { u64::MAX };
    let mut next = from;
    while next < to {
        let last = (next + each).min(to);
        let outbox = outbox.clone();
        outbox::in_transaction(&db, |tx| {
            Box::pin(async move {
                let mut records = Records::to("orders").payload_type("text/plain;orders.placed.v1");
                for number in next..last {
                    let body = format!("{number},{}", "x".repeat(padding(command, 90))).into_bytes();
                    let partition = number % keys % u64::from(partitions(command));
                    records = records.push(u32::try_from(partition).unwrap_or(0), body);
                }
                let records = records.build().map_err(other)?;
                let mut wake = outbox.enqueue_batch(tx, records).await.map_err(other)?;
                if told == Told::Never {
                    wake.discard();
                    wake = Wake::empty();
                }
                Ok::<_, DbError>(((), wake))
            })
        })
        .await?;
        sink.iter().filter_map(|sink| sink.times()).for_each(|times| times.committed(next));
        next = last;
    }
    Ok(())
}

/// Its profile for throughput, without the waits between two full batches; in steady traffic that for latency.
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

/// Stores events while it runs, tells it nothing of them, and stops it: the next start finds them.
async fn backlog(db: &Db, events: u64, command: Command) -> anyhow::Result<()> {
    let handle = start(db, &Arc::new(Sink::new(Command::Drain(0, 1))), command).await?;
    publish(db.clone(), Arc::clone(handle.outbox()), (0, events), (BACKLOG, Told::Never), None).await?;
    handle.stop().await;
    Ok(())
}

async fn until_done(sink: &Sink, events: u64) {
    while !sink.is_done(events) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn dead_letters() -> anyhow::Result<u64> {
    let db = Database::connect(std::env::var("DATABASE_URL")?).await?;
    let count = "SELECT count(*) FROM toolkit_outbox_dead_letters";
    let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, count)).await?;
    Ok(u64::try_from(row.expect("a row").try_get_by_index::<i64>(0)?)?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = ConnectOpts { max_conns: Some(POOL), ..Default::default() };
    let db = connect_db(&std::env::var("DATABASE_URL")?, options).await?;
    run_migrations_for_testing(&db, outbox_migrations()).await?;
    let command = command(&std::env::args().skip(1).collect::<Vec<_>>());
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
            Database::connect(std::env::var("DATABASE_URL")?).await?.execute_unprepared(EFFECTS).await?;
            backlog(&db, events, command).await?;
            let started = ready();
            let _handle = start(&db, &sink, command).await?;
            until_done(&sink, events).await;
            sink.report(command, started, 0);
        }
        Command::Enqueue(n, each) => {
            let handle = start(&db, &sink, command).await?;
            let share = events / PRODUCERS;
            let started = ready();
            let one = |p| {
                let (db, outbox) = (db.clone(), Arc::clone(handle.outbox()));
                tokio::spawn(publish(db, outbox, (p * share, (p + 1) * share), (each, Told::AtOnce), None))
            };
            for producer in (0..PRODUCERS).map(one).collect::<Vec<_>>() {
                producer.await??;
            }
            answer_rate(n, started);
        }
        Command::Latency(load) => {
            let handle = start(&db, &sink, command).await?;
            let started = ready();
            let mut tick = tokio::time::interval(load.pause());
            for n in 0..events {
                tick.tick().await;
                let outbox = Arc::clone(handle.outbox());
                publish(db.clone(), outbox, (n, n + 1), (1, Told::AtOnce), Some(sink.clone())).await?;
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
