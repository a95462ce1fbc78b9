use outbox_core::{
    DueTime, Envelope, HandlerError, MessageContext, Relay, RelayConfig, Router, Scheduled, State,
    testing::{MemoryStore, TestRelay},
};
use outbox_seaorm::{Outbox, OutboxTransaction, ScheduleChange, StartOptions, Tx, append};
use outbox_tests::{
    database::TestDatabase,
    entities::Order,
    events::{NoteTaken, OrderPlaced, placed, placed_many},
    for_each_database,
    logins::Logins,
    subject::{Memory, Sql, Subject},
    test_clock::{self, DAY, Mails, reminder},
};
use sea_orm::DatabaseConnection;
use std::time::Duration;

macro_rules! on_each_store {
    ($($name:ident,)+) => {
        $(
            for_each_database!($name);

            async fn $name(database: &TestDatabase) {
                test_clock::$name(&Sql::new(database)).await;
            }
        )+

        mod memory {
            $(
                #[outbox_tests::test]
                async fn $name() {
                    super::test_clock::$name(&super::Memory::default()).await;
                }
            )+
        }
    };
}

on_each_store! {
    new_rows_follow_the_clock,
    a_replay_follows_the_clock,
    an_expired_event_fails_the_assertions_of_its_drain,
    a_test_can_deliver_only_what_is_due,
    a_year_has_twelve_monthly_occurrences,
    a_requested_delay_holds_back_new_events_until_a_crash,
}

for_each_database! {
    saves_and_handlers_store_their_events_at_the_time_of_the_test,
    a_drain_reads_all_rows_only_once,
    a_restricted_login_saves_in_a_pass_while_the_clock_is_unmoved on [postgres, mysql], // SQLite has no logins.
}

fn accepting() -> Router {
    let accept = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    Router::builder().on("tests.accept", accept).build().unwrap()
}

async fn saves_and_handlers_store_their_events_at_the_time_of_the_test(database: &TestDatabase) {
    async fn remind(
        _: NoteTaken,
        cx: MessageContext,
        State(db): State<DatabaseConnection>,
        tx: Tx,
    ) -> Result<(), HandlerError> {
        let elsewhere =
            async move { OutboxTransaction::run(&db, async |tx| append(tx, reminder(3)).await).await };
        tokio::spawn(elsewhere).await.unwrap()?;
        append(tx.begin().await?, reminder(4)).await?;
        let event = OrderPlaced { order_id: 1, total_cents: 5 };
        append(tx.begin().await?, Scheduled::at(cx.occurred_at() + DAY * 5, event)).await?;
        Ok(())
    }

    let db = &database.db;
    let options =
        StartOptions::new().router(|router| router.discover_only([""; 0]).on("tests.remind", remind));
    let mut relay = options.test_relay(db).await.unwrap();
    relay.advance(DAY * 30);
    let start = relay.now();
    let mut order = Order::place("A-1");
    order.raise(reminder(1));
    order.save(db).await.unwrap();
    let tx = OutboxTransaction::begin(db).await.unwrap();
    let moved = append(&tx, reminder(9)).await.unwrap();
    let change = Outbox::new().reschedule(&tx, moved, DueTime::After(DAY * 2)).await;
    assert_eq!(change.unwrap(), ScheduleChange::Done);
    append(&tx, NoteTaken { text: String::new() }).await.unwrap();
    tx.commit().await.unwrap();
    relay.pass().await;

    let rows = Sql::new(database).rows().await;
    let mut days: Vec<_> = rows.iter().map(|row| (row.available_at - start).num_days()).collect();
    days.sort_unstable();
    assert_eq!(days, [0, 0, 1, 2, 3, 4, 5]);
}

async fn a_restricted_login_saves_in_a_pass_while_the_clock_is_unmoved(database: &TestDatabase) {
    async fn note(_: OrderPlaced, State(db): State<DatabaseConnection>) -> Result<(), HandlerError> {
        OutboxTransaction::run(&db, async |tx| append(tx, NoteTaken { text: String::new() }).await).await?;
        Ok(())
    }

    let (subject, logins) = (Sql::new(database), Logins::create(database).await);
    let producer = logins.connect("producer").await;
    let router = Router::builder().state(producer.clone()).on("tests.note", note).ignore::<NoteTaken>();
    subject.append(&[placed(1)]).await;
    let drained = TestRelay::new(subject.store().clone(), router.build().unwrap()).drain_due().await;
    drained.assert_all_dispatched();
    assert_eq!(drained.report.dispatched, 2);
    producer.close().await.unwrap();
    logins.drop().await;
}

async fn a_drain_reads_all_rows_only_once(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    let mut relay = TestRelay::new(subject.store().clone(), accepting());
    subject.append(&(1..=12).map(|days| Envelope::new(&reminder(days)).unwrap()).collect::<Vec<_>>()).await;
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    assert_eq!((drained.report.dispatched, drained.passes), (12, 25));
    let mut reads = statements.take();
    // Each pass also checks that these columns exist, which reads no row.
    reads.retain(|sql| sql.contains("operator_reason, resolved_at") && sql.ends_with("ORDER BY id"));
    assert_eq!(reads.len(), 2, "the outbox and the deliveries");
}

#[outbox_tests::test]
#[expect(clippy::unused_async, reason = "the clock belongs to a runtime")]
async fn the_clock_applies_to_the_relays_of_its_test_and_to_no_other_test() {
    let store = MemoryStore::default();
    let stored_at = || {
        let id = store.append_envelopes(&[placed(1)]).unwrap()[0];
        store.rows().into_iter().find(|row| row.id == id).unwrap().created_at
    };
    let [mut first, second] = [(); 2].map(|()| TestRelay::new(MemoryStore::default(), accepting()));
    let tomorrow = first.now() + DAY;
    first.advance(DAY * 2);
    assert!(second.now() > tomorrow && stored_at() > tomorrow);
    let other_test = || {
        outbox_tests::runner::block_on_one_thread(Box::pin(async {
            assert!(stored_at() < tomorrow);
            assert!(TestRelay::new(MemoryStore::default(), accepting()).now() < tomorrow);
        }));
    };
    std::thread::scope(|scope| scope.spawn(other_test).join().unwrap());
    drop((first, second));
    assert!(stored_at() < tomorrow);
}

#[outbox_tests::test]
async fn a_span_includes_an_event_that_its_first_pass_schedules_for_its_end() {
    let store = MemoryStore::default();
    let schedule = async |_: NoteTaken, State(store): State<MemoryStore>| {
        store.append(reminder(3));
        Ok::<_, HandlerError>(())
    };
    let router =
        Router::builder().state(store.clone()).on("tests.schedule", schedule).ignore::<OrderPlaced>();
    store.append(NoteTaken { text: String::new() });
    assert_eq!(TestRelay::new(store, router.build().unwrap()).run_for(DAY * 3).await.report.dispatched, 2);
}

#[outbox_tests::test]
async fn a_new_relay_delivers_what_was_due_by_the_clock_of_the_last_one() {
    let store = MemoryStore::default();
    let mut last = TestRelay::new(store.clone(), accepting());
    last.advance(DAY);
    store.append_envelopes(&[placed(1)]).unwrap();
    drop(last);
    assert_eq!(TestRelay::new(store, accepting()).drain_due().await.report.dispatched, 1);
}

#[outbox_tests::test]
async fn a_long_outage_of_a_handler_takes_few_passes_and_ends_soon_after_its_recovery() {
    for (minutes, span) in [(30, None), (3 * 24 * 60, Some(DAY * 365))] {
        let store = MemoryStore::default();
        let end = chrono::Utc::now() + chrono::TimeDelta::minutes(minutes);
        let send = move |_: OrderPlaced| async move {
            // A new event has the time of the test.
            if placed(2).occurred_at < end { Err(HandlerError::unavailable("it is down")) } else { Ok(()) }
        };
        let router = Router::builder().on("tests.send", send).build().unwrap();
        store.append_envelopes(&[placed(1)]).unwrap();
        let mut relay = TestRelay::new(store.clone(), router);
        let drained = match span {
            Some(span) => relay.run_for(span).await,
            None => relay.drain().await,
        };
        drained.assert_all_dispatched();
        let late = store.rows()[0].finished_at.unwrap() - end;
        assert!(drained.passes < 200 && late.num_minutes() <= minutes, "{late} {drained:?}");
    }
}

/// Jitter decides which events are probes, so the numbers aren't equal.
#[outbox_tests::test(start_paused = true)]
async fn a_test_relay_calls_a_failing_handler_about_as_often_as_a_running_relay() {
    let span = Duration::from_mins(10);
    let [(running, of_running), (test, of_test)] = [(); 2].map(|()| {
        let (store, mails) = (MemoryStore::default(), Mails::default());
        store.append_envelopes(&placed_many(30)).unwrap();
        mails.set_outage(Some(|| HandlerError::transient("connection refused")));
        (store, mails)
    });
    Relay::new(running, of_running.router().build().unwrap()).run(tokio::time::sleep(span)).await.unwrap();
    TestRelay::new(test, of_test.router().build().unwrap()).run_for(span).await;

    let (expected, calls) = (of_running.calls().len(), of_test.calls().len());
    assert!(calls.abs_diff(expected) < expected / 4, "{calls} calls instead of about {expected}");
}

#[outbox_tests::test]
async fn a_drain_needs_few_passes_for_each_probe_of_an_open_circuit() {
    let (store, mails) = (MemoryStore::default(), Mails::default());
    store.append_envelopes(&placed_many(30)).unwrap();
    mails.set_outage(Some(|| HandlerError::transient("connection refused")));
    let mut config = RelayConfig::default();
    config.retry.max_attempts = 20;
    let drained = TestRelay::new(store, mails.router().build().unwrap()).with_config(config).drain().await;
    drained.assert_dead(30);
    assert!(drained.passes < 3 * 30 * 20, "{} passes", drained.passes);
}

#[outbox_tests::test]
async fn an_open_circuit_spares_attempts_and_closes_after_the_outage() {
    let (store, mails) = (MemoryStore::default(), Mails::default());
    mails.set_outage(Some(|| HandlerError::transient("connection refused")));
    store.append_envelopes(&placed_many(30)).unwrap();
    let mut relay = TestRelay::new(store, mails.router().build().unwrap());
    relay.run_for(Duration::from_mins(5)).await;
    assert!(mails.flagged() < 15, "{} of 30 orders have used five attempts", mails.flagged());

    // Most rows would otherwise wait for up to an hour.
    mails.set_outage(None);
    relay.run_for(Duration::from_mins(3)).await.assert_all_dispatched();
}
