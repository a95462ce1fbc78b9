use outbox_core::{
    DeadLetter, ErrorClass, HandlerError, Lag, Monitor, OutboxOperator, OutboxStore, Relay, RelayConfig,
    Router, State, StoreErrorKind,
    observe::{AttemptResult, Observed},
    operate::EventSignals,
    spi::{Transition, written_events},
    testing::MemoryStore,
};
use outbox_seaorm::append;
use outbox_tests::{
    conformance::{BESIDE, When, at, claim, mark, recover},
    database::TestDatabase,
    events::{NoteTaken, OrderPlaced, placed, placed_many},
    for_each_database,
    interposed::{Asked, Interposed},
    running::{Running, fast},
    subject::{Memory, Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::oneshot;

for_each_database! {
    on_dead_is_called_once_for_each_dead_letter,
    on_dead_is_called_for_rows_that_die_of_crashes,
    on_dead_is_called_even_if_another_mark_of_the_batch_lost_its_lease,
    an_observer_sees_every_step_of_a_row,
    a_monitor_reports_when_rows_become_late_and_when_they_recover,
    written_events_are_counted,
}

/// Collects values from callbacks.
struct Collector<T>(Arc<Mutex<Vec<T>>>);

impl<T> Clone for Collector<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Collector<T> {
    fn new() -> Self {
        Self(Arc::default())
    }

    fn add(&self, value: T) {
        self.0.lock().unwrap().push(value);
    }

    fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }

    fn len(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

fn refusing() -> Router {
    let refuse = |event: OrderPlaced| async move {
        if event.order_id == 1 { Err(HandlerError::terminal("the card was refused")) } else { Ok(()) }
    };
    Router::builder().on("tests.refuse", refuse).build().unwrap()
}

fn with_dead_letters<S: OutboxStore>(relay: Relay<S>) -> (Relay<S>, Collector<DeadLetter>) {
    let collected = Collector::new();
    let hook = collected.clone();
    (relay.on_dead_letter(move |letter| hook.add(letter.clone())), collected)
}

async fn on_dead_is_called_once_for_each_dead_letter(database: &TestDatabase) {
    let subject = Sql::new(database);
    let rows = subject.append(&placed_many(2)).await;
    let (relay, collected) = with_dead_letters(Relay::new(subject.store().clone(), refusing()));
    let panicking = relay.observe(|_| panic!("an observer must not stop a relay"));
    assert_eq!(panicking.pass().await.unwrap().dead, 1);
    let [letter] = &collected.take()[..] else { panic!("one row died") };
    assert_eq!((letter.id, letter.class, letter.attempts), (rows[0], ErrorClass::Terminal, 1));
    assert_eq!(
        letter.to_string(),
        format!(
            "outbox row {} (orders.order-placed.v1) is dead after 1 attempts, terminal: the card was refused",
            rows[0]
        )
    );
    assert_eq!(panicking.pass().await.unwrap().dead, 0);
    assert_eq!(collected.len(), 0);
}

async fn on_dead_is_called_for_rows_that_die_of_crashes(database: &TestDatabase) {
    let subject = Sql::new(database);
    let rows = subject.append(&placed_many(1)).await;
    claim(&subject, 1, at(-1_000)).await;
    assert_eq!(recover(&subject, BESIDE, -500).await.1.rows.len(), 1);
    let config = RelayConfig { max_crashes: 2, ..RelayConfig::default() };
    let (relay, collected) =
        with_dead_letters(Relay::new(subject.store().clone(), refusing()).with_config(config));
    relay.pass().at(0).await.unwrap();
    let [letter] = &collected.take()[..] else { panic!("one row died") };
    assert_eq!((letter.id, letter.class), (rows[0], ErrorClass::LeaseExpired));
    assert_eq!(letter.event_name().unwrap(), "orders.order-placed.v1");
}

async fn on_dead_is_called_even_if_another_mark_of_the_batch_lost_its_lease(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(2)).await;
    // Another relay steals the second row while it is handled.
    let handle = |event: OrderPlaced, State(db): State<DatabaseConnection>| async move {
        if event.order_id == 1 {
            return Err(HandlerError::terminal("the card was refused"));
        }
        let steal = "UPDATE outbox SET lease_token = message_id WHERE attempts = 1 AND payload LIKE '%:2,%'";
        let steal = steal.replace("payload LIKE", "CAST(payload AS CHAR(200)) LIKE");
        db.execute_unprepared(&steal).await.map(drop).map_err(HandlerError::from)
    };
    let router = Router::builder().state(database.db.clone()).on("tests.handle", handle).build().unwrap();
    let (relay, collected) = with_dead_letters(Relay::new(subject.store().clone(), router));
    let report = relay.pass().await.unwrap();
    assert_eq!((report.dead, report.lost), (1, 1));
    assert_eq!(collected.len(), 1);
}

async fn an_observer_sees_every_step_of_a_row(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&[placed(1), placed(2)]).await;
    let collected = Collector::new();
    let hook = collected.clone();
    let relay = Relay::new(subject.store().clone(), refusing()).observe(move |observed| match observed {
        Observed::Claimed { rows, .. } => hook.add(format!("{rows} claimed")),
        Observed::Handled { handler, row, result, .. } => {
            hook.add(format!(
                "{handler} {} {}",
                row.attempts,
                result.map_or_else(ErrorClass::as_str, |()| "done")
            ));
        }
        Observed::Ended(AttemptResult::Dispatched { event, age }) => {
            assert!(*age < Duration::from_mins(1));
            hook.add(format!("{event} dispatched"));
        }
        Observed::Ended(AttemptResult::Dead(letter)) => {
            hook.add(format!("{} dead", letter.event_name().unwrap()));
        }
        other => hook.add(format!("{other:?}")),
    });
    relay.pass().await.unwrap();
    let mut steps = collected.take();
    let first = steps.remove(steps.iter().position(|step| step == "2 claimed").unwrap());
    steps.retain(|step| step != "0 claimed");
    steps.sort();
    assert_eq!(first, "2 claimed");
    assert_eq!(
        steps,
        [
            "orders.order-placed.v1 dead",
            "orders.order-placed.v1 dispatched",
            "tests.refuse 1 done",
            "tests.refuse 1 terminal",
        ]
    );
}

async fn a_monitor_reports_when_rows_become_late_and_when_they_recover(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(1)).await;
    let collected = Collector::new();
    let hook = collected.clone();
    let monitor = Monitor::new(subject.store().clone())
        .every(Duration::from_millis(100))
        .on_signals(|_| panic!("a hook must not stop the monitor"))
        .on_lag(Duration::from_millis(300), move |signals, lag| {
            assert_eq!(lag == Lag::Late, signals.lag() > Duration::from_millis(300));
            hook.add(lag);
        });
    let (stop, stopped) = oneshot::channel::<()>();
    let watching = tokio::spawn(monitor.run(async { drop(stopped.await) }));
    until("the row is late", async || collected.len() == 1).await;
    let running = Running::start(Relay::new(subject.store().clone(), refusing()).with_config(fast()));
    until("nothing is late", async || collected.len() == 2).await;
    let dead = async || subject.store().signals().await.unwrap().total(EventSignals::dead_letters);
    // It is in time as soon as it is claimed.
    until("it is handled", async || dead().await == 1).await;
    running.stop().await;
    drop(stop);
    watching.await.unwrap();
    assert_eq!(collected.take(), [Lag::Late, Lag::InTime]);
}

/// Events that a relay has claimed, and can't start yet, are late again when it gives them back.
#[outbox_tests::test(start_paused = true)]
async fn a_lag_is_over_only_after_some_checks() {
    let (subject, limit) = (Memory::default(), Duration::from_millis(50));
    subject.append(&placed_many(1)).await;
    let (checks, reports) = (Collector::new(), Collector::new());
    let (is_late, report) = (checks.clone(), reports.clone());
    let monitor = Monitor::new(subject.store().clone())
        .every(Duration::from_millis(500))
        .on_signals(move |signals| is_late.add(signals.lag() > limit))
        .on_lag(limit, move |_, lag| report.add(lag));
    let watching = tokio::spawn(monitor.run(std::future::pending()));
    let check = async |late| until("it is checked", || async { checks.take().contains(&late) }).await;
    check(true).await;
    let (token, rows) = claim(&subject, 1, None).await;
    check(false).await;
    mark(&subject, token, &rows, &Transition::Release, None).await;
    check(true).await;
    watching.abort();
    assert_eq!(reports.take(), [Lag::Late]);
}

async fn written_events_are_counted(database: &TestDatabase) {
    // Other tests of this process also write events.
    let before = written_events();
    let tx = database.db.begin().await.unwrap();
    append(&tx, NoteTaken { text: "one".into() }).await.unwrap();
    tx.commit().await.unwrap();
    assert!(written_events() > before);
}

#[outbox_tests::test]
async fn store_failures_are_observed() {
    let memory = MemoryStore::default();
    let away = |asked: Asked<'_>| matches!(asked, Asked::Claim).then_some(StoreErrorKind::Unavailable);
    let collected = Collector::new();
    let hook = collected.clone();
    let relay = Relay::new(Interposed::new(memory, away), refusing()).observe(move |observed| {
        if let Observed::StoreFailed { operation, error } = observed {
            hook.add(format!("{operation}: {error}"));
        }
    });
    let running = Running::start(relay.with_config(fast()));
    until("the failure is observed", async || collected.len() > 0).await;
    running.stop().await;
    assert!(collected.take()[0].starts_with("claim: "));
}
