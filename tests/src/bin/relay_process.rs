//! Migrates a database, or runs a relay whose handlers crash or block on demand.
//!
//! Usage: `relay_process MODE URL`, where MODE is one of:
//!
//! * `migrate`: create the tables;
//! * `worker`: run the worker of `docs/relay.md`;
//! * `pass`: run one pass of the relay, with leases that last until a `sole-` process or the test ends them;
//! * `drain`: run the relay until all rows are finished;
//! * `recurring-ZONE`: make passes with two recurring events, at the time in the table `clock`, until the process is killed;
//! * `STEP:N`: drain, but abort the process at the Nth occurrence of a step. A step is a store call, or `statement`: a
//!   statement of a handler's transaction.
//!
//! With the prefix `count-`, two handlers count in transactions. With `patient-`, crashes never make a row dead. With
//! `sole-`, all other relays are dead or stopped: the process ends their leases, so that its own needn't be short.

use outbox_core::{HandlerError, MessageContext, Relay, RelayConfig, Retention, RetryPolicy, Router, State};
use outbox_seaorm::{HandlerPool, SeaOrmStore, StartOptions, Tx, migrate, stop_signal};
use outbox_tests::{
    conformance::When,
    database::{connect, count},
    events::{NoteTaken, OrderPlaced},
    interposed::{Asked, Interposed},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement};
use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

const LEASE: Duration = Duration::from_secs(1);
/// A longer one would lengthen the time until a row can run alone.
const SOLE_LEASE: Duration = Duration::from_secs(10);
/// It isn't renewed during a test, so a process that is stopped holds no lock for that.
const PASS_LEASE: Duration = Duration::from_hours(1);

/// The step at which the process aborts.
struct Crash {
    step: String,
    nth: AtomicUsize,
}

impl Crash {
    fn parse(mode: &str) -> Result<Self, Box<dyn Error>> {
        let (step, nth) = mode.split_once(':').ok_or("MODE is migrate, pass, drain or STEP:N")?;
        Ok(Self { step: step.to_owned(), nth: AtomicUsize::new(nth.parse()?) })
    }

    fn on_step(&self, step: &str) {
        if self.step == step && self.nth.fetch_sub(1, Ordering::SeqCst) == 1 {
            std::process::abort();
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [mode, url] = arguments.as_slice() else { return Err("usage: relay_process MODE URL".into()) };
    // The parent prints this log if the test fails.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let db = connect(url, 5).await;
    let (mode, counts) = mode.strip_prefix("count-").map_or((mode.as_str(), false), |mode| (mode, true));
    let (mode, patient) = mode.strip_prefix("patient-").map_or((mode, false), |mode| (mode, true));
    let (mode, is_sole) = mode.strip_prefix("sole-").map_or((mode, false), |mode| (mode, true));
    if mode == "migrate" {
        return Ok(migrate(&db).await?);
    }
    if mode == "worker" {
        return worker(db, Mailer).await;
    }
    if let Some(zone) = mode.strip_prefix("recurring-") {
        return recurring(&db, zone).await;
    }
    let crash = if mode.contains(':') { Some(Arc::new(Crash::parse(mode)?)) } else { None };
    let router = if counts { counting(url, crash.clone()).await? } else { router(&db)? };
    let mut config = if counts || patient { never_dying() } else { config() };
    if is_sole {
        db.execute_unprepared("UPDATE outbox SET lease_expires_at = available_at WHERE status = 'claimed'")
            .await?;
        config.lease = SOLE_LEASE;
    }
    if mode == "pass" {
        config.lease = PASS_LEASE;
    }
    let judge = move |asked: Asked<'_>| {
        if let Some(crash) = &crash {
            crash.on_step(asked.name());
        }
        None
    };
    let store = Interposed::new(SeaOrmStore::new(db.clone()), judge);
    let relay = Relay::new(store, router).with_config(config);
    if mode == "pass" {
        let report = relay.pass().await?;
        #[allow(clippy::print_stdout)] // The parent reads it.
        {
            println!("{report:?}");
        }
        return Ok(());
    }
    Ok(relay.run(all_finished(db)).await?)
}

async fn recurring(db: &DatabaseConnection, zone: &str) -> Result<(), Box<dyn Error>> {
    let note = async |note: NoteTaken, tx: Tx| {
        tx.begin()
            .await?
            .execute_unprepared(&format!("INSERT INTO occurrences VALUES ('{}')", note.text))
            .await?;
        Ok::<(), HandlerError>(())
    };
    let mut router = Router::builder().state(HandlerPool::new(db.clone())).on("tests.note", note);
    for (name, expression) in [("tests.hourly", "0 * * * *"), ("tests.nightly", "30 2 * * *")] {
        router = router.recurring(name, expression, zone, |at| NoteTaken {
            text: at.to_utc().format("%H:%M").to_string(),
        });
    }
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let config = RelayConfig { retention, lease: Duration::from_mins(1), ..never_dying() };
    let relay = Relay::new(SeaOrmStore::new(db.clone()), router.build()?).with_config(config);
    loop {
        let clock = db
            .query_one_raw(Statement::from_string(db.get_database_backend(), "SELECT seconds FROM clock"))
            .await?;
        let now = chrono::DateTime::from_timestamp(clock.ok_or("no clock")?.try_get_by_index(0)?, 0);
        if let Err(error) = relay.pass().when(now).await {
            tracing::warn!(%error, "a pass has failed");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn router(db: &DatabaseConnection) -> Result<Router, Box<dyn Error>> {
    Ok(Router::builder().state(db.clone()).on("tests.handle", handle).build()?)
}

fn config() -> RelayConfig {
    RelayConfig {
        lease: LEASE,
        handler_timeout: Duration::from_secs(20),
        poll_min: Duration::from_millis(10),
        poll_max: Duration::from_millis(10),
        retry: RetryPolicy {
            max_attempts: 3,
            base: Duration::from_millis(10),
            cap: Duration::from_millis(10),
            ..RetryPolicy::default()
        },
        ..RelayConfig::default()
    }
}

/// Allows any number of crashes, so that no row becomes dead.
fn never_dying() -> RelayConfig {
    let retry = RetryPolicy { max_attempts: 1_000_000, ..config().retry };
    RelayConfig { retry, max_crashes: 1_000, ..config() }
}

/// Two handlers that count in their own transactions.
async fn counting(url: &str, crash: Option<Arc<Crash>>) -> Result<Router, Box<dyn Error>> {
    let mut db = connect(url, 8).await;
    if let Some(crash) = crash {
        db.set_metric_callback(move |_| crash.on_step("statement"));
    }
    let transactions = HandlerPool::new(db.clone());
    let first = |event: OrderPlaced, State(db): State<DatabaseConnection>, tx: Tx| async move {
        counted("first", &event, &db, &tx).await
    };
    let second = |event: OrderPlaced, State(db): State<DatabaseConnection>, tx: Tx| async move {
        counted("second", &event, &db, &tx).await
    };
    let router = Router::builder().state(transactions).state(db);
    Ok(router.on("tests.first", first).on("tests.second", second).build()?)
}

/// Counts an order, then behaves like [`handle`].
async fn counted(
    handler: &str,
    event: &OrderPlaced,
    db: &DatabaseConnection,
    tx: &Tx,
) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    let (order, backend) = (event.order_id, tx.get_database_backend());
    for sql in [
        format!("INSERT INTO effects (handler, order_id) VALUES ('{handler}', {order})"),
        "UPDATE counter SET n = n + 1".to_owned(),
    ] {
        tx.execute_raw(Statement::from_string(backend, sql)).await?;
    }
    if event.total_cents == -2 {
        // Outside the transaction, so that the parent sees it.
        db.execute_unprepared(&format!("INSERT INTO waiting (order_id) VALUES ({order})")).await?;
    }
    misbehave(event.total_cents, db).await
}

async fn misbehave(total_cents: i64, db: &DatabaseConnection) -> Result<(), HandlerError> {
    match total_cents {
        -1 => std::process::abort(),
        -2 => {
            while count(db, "gate").await? == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Records the call, then acts on `total_cents`: -1 aborts the process, -2 waits for a row in the table `gate`, -3 fails
/// the first attempt, and anything else succeeds.
async fn handle(
    event: OrderPlaced,
    State(db): State<DatabaseConnection>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    let (order, attempt) = (event.order_id, cx.attempt());
    db.execute_unprepared(&format!("INSERT INTO handled (order_id, attempt) VALUES ({order}, {attempt})"))
        .await?;
    match event.total_cents {
        -3 if attempt == 1 => Err(HandlerError::transient("at the first attempt")),
        total_cents => misbehave(total_cents, &db).await,
    }
}

async fn all_finished(db: DatabaseConnection) {
    while count(&db, "outbox WHERE finished_at IS NULL").await.unwrap_or(1) > 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[derive(Clone)]
struct Mailer;

fn options(mailer: Mailer) -> StartOptions {
    StartOptions::new().state(mailer).router(|router| router.ignore::<OrderPlaced>())
}

async fn worker(db: DatabaseConnection, mailer: Mailer) -> Result<(), Box<dyn Error>> {
    let mut stop = Box::pin(stop_signal()); // Ctrl-C or SIGTERM
    let relay = tokio::select! {
        started = options(mailer).start(&db) => started?, // reports all mistakes together, with file and line
        () = &mut stop => return Ok(()), // a start can wait for another process's migration
    };
    Ok(relay.shutdown_on(stop).await?)
}
