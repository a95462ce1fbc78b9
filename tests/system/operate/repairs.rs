//! Catch-ups and replays where they meet crashes, skips and purges.

use chrono::DateTime;
use outbox_core::{
    ErrorClass, HandlerError, OutboxOperator, OutboxStore, Relay, RelayConfig, Router, RouterBuilder, RowId,
    operate::{EffectState, Erase, Omission},
    spi::catch_up::{Job, Step},
    testing::{MemoryStore, TestRelay},
};
use outbox_seaorm::{
    SeaOrmStore,
    doctor::{self, DoctorOptions},
};
use outbox_tests::{
    command::outbox,
    conformance::{When, repeating},
    database::TestDatabase,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    handed_over::{announce, deliveries, handed_over},
    running::Running,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::ConnectionTrait;
use serde_json::json;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

for_each_database! {
    crashes_hide_no_uncertain_effect_and_no_event_from_an_independent_handler,
    skipping_a_replay_withdraws_its_consent,
    one_command_replays_the_dead_letters_of_a_key_in_their_order,
    a_replay_is_delivered_although_its_dead_letter_was_deleted,
    a_catch_up_names_a_dead_letter_that_the_handler_has_not_had,
    a_catch_up_without_relays_repeats_no_dead_letter_that_may_be_overtaken,
    a_catch_up_that_leaves_out_an_event_names_it_and_fails,
    a_catch_up_that_was_interrupted_is_reported_and_ended_by_the_next_one,
}

/// The handlers that were called.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<&'static str>>>);

impl Calls {
    fn add(&self, handler: &'static str) {
        self.0.lock().unwrap().push(handler);
    }

    fn of(&self, handler: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|called| **called == handler).count()
    }

    /// The first payment is uncertain, and `tests.render` never ends until it is fixed.
    fn router(&self, is_fixed: bool) -> RouterBuilder {
        let (pay, render, index) = (self.clone(), self.clone(), self.clone());
        let pay = move |_: OrderPlaced, step: outbox_core::Step| {
            let pay = pay.clone();
            let call = async move |_| {
                pay.add("pay");
                if pay.of("pay") == 1 { Err(HandlerError::uncertain("no answer")) } else { Ok(()) }
            };
            step.once(call).into_future()
        };
        let render = move |_: OrderPlaced| {
            render.add("render");
            async move { if is_fixed { Ok::<_, HandlerError>(()) } else { std::future::pending().await } }
        };
        let index = move |_: OrderPlaced| {
            index.add("index");
            std::future::ready(Ok::<_, HandlerError>(()))
        };
        let router = Router::builder().on("tests.pay", pay).on("tests.render", render);
        router.on("tests.index", index).independent("tests.index")
    }
}

async fn crashes_hide_no_uncertain_effect_and_no_event_from_an_independent_handler(database: &TestDatabase) {
    let (subject, calls) = (Sql::new(database), Calls::default());
    let [id] = subject.append(&[placed(1)]).await.try_into().unwrap();
    let relay = |is_fixed| {
        let config = RelayConfig { max_crashes: 2, ..RelayConfig::default() };
        Relay::new(subject.store().clone(), calls.router(is_fixed).build().unwrap()).with_config(config)
    };
    let later = |hours| Some(chrono::Utc::now() + Duration::from_hours(hours));
    for crash in 1..=2 {
        let relay = relay(false);
        tokio::select! {
            ended = relay.pass().when(later(crash as u64)) => unreachable!("the call hangs: {ended:?}"),
            () = until("it is called", async || calls.of("render") == crash) => {}
        }
    }
    assert_eq!(relay(false).pass().when(later(3)).await.unwrap().dead, 1);
    let dead = subject.row_by_id(id).await;
    assert_eq!((dead.last_error.unwrap().0, dead.attempts), (ErrorClass::Uncertain, 2));
    relay(true).pass().when(later(4)).await.unwrap();
    let replayed = outbox(database, &["replay", "--all", "--yes"]).await.success();
    assert!(replayed.err.contains("1 uncertain dead letter left out"), "{replayed:?}");
    relay(true).pass().when(later(5)).await.unwrap();
    assert_eq!(["pay", "render", "index"].map(|handler| calls.of(handler)), [1, 2, 1]);

    outbox(database, &["replay", &id.to_string(), "--call-again"]).await.success();
    relay(true).pass().when(later(6)).await.unwrap();
    assert_eq!(["pay", "render", "index"].map(|handler| calls.of(handler)), [2, 3, 1]);
}

/// As a relay of release `6fa3949` leaves such a row.
#[outbox_tests::test(start_paused = true)]
async fn the_replay_of_a_dead_letter_of_another_class_is_no_consent() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    store.append_envelopes(&[placed(1)]).unwrap();
    let crashing = Relay::new(store.clone(), calls.router(false).build().unwrap());
    tokio::time::timeout(Duration::from_secs(1), crashing.pass()).await.unwrap_err();
    tokio::time::advance(Duration::from_hours(1)).await;
    let refuse = async |_: OrderPlaced| Err::<(), _>(HandlerError::terminal("another build"));
    let router =
        Router::builder().on("tests.pay", refuse).on("tests.render", refuse).on("tests.index", refuse);
    Relay::new(store.clone(), router.build().unwrap()).pass().await.unwrap();
    store.replay(RowId(1), "ann", None).await.unwrap();
    Relay::new(store.clone(), calls.router(true).build().unwrap()).pass().await.unwrap();
    assert_eq!((store.rows()[1].last_error.clone().unwrap().0, calls.of("pay")), (ErrorClass::Uncertain, 1));
}

async fn skipping_a_replay_withdraws_its_consent(database: &TestDatabase) {
    let subject = Sql::new(database);
    let (store, id) = (subject.store(), subject.append(&[placed(1)]).await[0]);
    Relay::new(store.clone(), Calls::default().router(true).build().unwrap()).pass().await.unwrap();
    let states = async || {
        store.show(id, false).await.unwrap().effects.iter().map(|call| call.state).collect::<Vec<_>>()
    };
    let replay = store.replay(id, "ann", None).await.unwrap();
    assert_eq!(states().await, []);
    store.skip(replay, "ann", Some("it was paid")).await.unwrap();
    assert_eq!(states().await, [EffectState::Uncertain]);
}

/// Two events of a key. `tests.pay` has made the first one a dead letter, and `tests.render` has handled it.
async fn dead_letter(database: &TestDatabase) -> RowId {
    let subject = Sql::new(database);
    let id = subject.append(&[1, 2].map(|order| placed(order).with_ordering_key("k"))).await[0];
    Relay::new(subject.store().clone(), Calls::default().router(true).build().unwrap()).pass().await.unwrap();
    id
}

async fn a_catch_up_names_a_dead_letter_that_the_handler_has_not_had(database: &TestDatabase) {
    let (id, store) = (dead_letter(database).await, SeaOrmStore::new(database.db.clone()));
    announce(database, "shop-1", &["tests.pay"]).await;
    let request = repeating("tests.pay", DateTime::UNIX_EPOCH);
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().left_out.rows, [(id, Omission::Dead)]);
    store.replay(id, "ann", None).await.unwrap();
    assert!(store.catch_up(&request, "ann", None).await.unwrap().is_complete());
}

/// Without a live relay, it is unknown whether the dead letter blocks its key.
async fn a_catch_up_without_relays_repeats_no_dead_letter_that_may_be_overtaken(database: &TestDatabase) {
    let (id, store) = (dead_letter(database).await, SeaOrmStore::new(database.db.clone()));
    Sql::new(database).append(&[placed(3)]).await;
    let dispatch =
        "UPDATE outbox SET status = 'dispatched', finished_at = created_at WHERE ordering_key IS NULL";
    database.db.execute_unprepared(dispatch).await.unwrap();
    outbox(database, &["purge", "--older-than", "0s", "--yes"]).await.success();
    let mut request = repeating("tests.render", DateTime::UNIX_EPOCH);
    request.dry_run = true;
    announce(database, "shop-1", &["tests.render"]).await;
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 1);
    database.db.execute_unprepared("DELETE FROM outbox_control WHERE kind = 'relay'").await.unwrap();
    let report = store.catch_up(&request, "ann", None).await.unwrap();
    assert_eq!((report.events, report.left_out.rows), (0, vec![(id, Omission::Overtaken)]));
}

async fn a_catch_up_that_leaves_out_an_event_names_it_and_fails(database: &TestDatabase) {
    handed_over(database).await;
    outbox(database, &["skip", &deliveries(database, "fax.send").await[1], "--yes"]).await.success();
    let catch_up = ["catch-up", "--handler", "fax.send", "--since", "7d", "--repeat"];
    let counted = outbox(database, &[&catch_up[..], &["--dry-run"]].concat()).await.success();
    assert!(counted.out.contains("; left out: row 2 (skipped)\n"), "{counted:?}");
    let ended = outbox(database, &[&catch_up[..], &["--yes", "--json"]].concat()).await;
    assert_eq!(ended.json()["left_out_rows"], json!([{ "id": "2", "reason": "skipped" }]));
    ended.failed(1, "1 event left out");

    let store = SeaOrmStore::new(database.db.clone());
    let handlers = [(<OrderPlaced as outbox_core::OutboxEvent>::NAME, ["fax.send".to_owned()].into())].into();
    let announcement = outbox_core::spi::Announcement {
        schedules: &[],
        relay: "office-1",
        program: "office",
        handlers: &handlers,
        publications: &["fax.send"],
        proceed: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    store.announce(&announcement).await.unwrap();
    for confirmed in [&["--yes"][..], &["--until", "0s"]] {
        let again = [&["publish-again", "--publication", "fax.send", "--since", "7d"], confirmed].concat();
        outbox(database, &again).await.failed(1, "left out, although still kept: row 2 (skipped)");
    }
}

/// Makes the first step of a catch-up, as a command does before it is killed.
async fn interrupt(store: &impl OutboxOperator, handler: &str) {
    let future = DateTime::from_timestamp(4_000_000_000, 0).unwrap();
    store.catch_up(&repeating(handler, future), "ann", None).await.unwrap();
    let job = Job::new(handler, DateTime::UNIX_EPOCH, "ann");
    let mut step = Step::new(job, &store.control().await.unwrap());
    step.rows = 1;
    store.catch_up_step(&mut step).await.unwrap();
}

async fn a_catch_up_that_was_interrupted_is_reported_and_ended_by_the_next_one(database: &TestDatabase) {
    handed_over(database).await;
    announce(database, "shop-1", &["ledger.book"]).await;
    let store = SeaOrmStore::new(database.db.clone());
    interrupt(&store, "ledger.book").await;
    let later = chrono::Utc::now() + Duration::from_mins(2);
    let is_reported = async || {
        let findings = doctor::examine(&store, &DoctorOptions::default()).when(later).await.unwrap().findings;
        findings.iter().any(|finding| finding.code == "catch-up-unfinished")
    };
    assert_eq!((deliveries(database, "ledger.book").await.len(), is_reported().await), (1, true));
    store.catch_up(&repeating("ledger.book", later), "bob", None).await.unwrap();
    assert_eq!((deliveries(database, "ledger.book").await.len(), is_reported().await), (3, false));
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_finishes_a_catch_up_whose_command_was_killed() {
    let (store, got) = (MemoryStore::default(), Arc::new(Mutex::new(Vec::new())));
    let calls = got.clone();
    let index = move |order: OrderPlaced| {
        calls.lock().unwrap().push(order.order_id);
        std::future::ready(Ok::<_, HandlerError>(()))
    };
    let relay = Running::start(Relay::new(
        store.clone(),
        Router::builder().on("tests.index", index).build().unwrap(),
    ));
    let events: Vec<_> = placed_many(3).into_iter().map(|event| event.with_ordering_key("k")).collect();
    store.append_envelopes(&events).unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let first = std::mem::take(&mut *got.lock().unwrap());
    interrupt(&store, "tests.index").await;
    tokio::time::sleep(Duration::from_mins(1)).await;
    relay.stop().await;
    assert_eq!((first.len(), store.control().await.unwrap().catch_ups), (3, vec![]));
    assert_eq!(*got.lock().unwrap(), first);
}

#[outbox_tests::test(start_paused = true)]
async fn a_delivery_that_finishes_soon_does_not_prevent_a_catch_up_of_a_part_of_its_key() {
    let store = MemoryStore::default();
    let index = async |_: OrderPlaced| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok::<_, HandlerError>(())
    };
    let router = Router::builder().on("tests.index", index).independent("*").build().unwrap();
    let relay = Running::start(Relay::new(store.clone(), router));
    store.append_envelopes(&[1, 2].map(|order| placed(order).with_ordering_key("k"))).unwrap();
    until("both are handed over", async || store.deliveries().len() == 2).await;
    let mut request = repeating("tests.index", DateTime::UNIX_EPOCH);
    request.until = store.rows()[1].finished_at;
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 2);
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn an_erasure_leaves_a_catch_up_its_events() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    let counted = calls.clone();
    let index = move |_: OrderPlaced| {
        counted.add("index");
        std::future::ready(Ok::<_, HandlerError>(()))
    };
    let router = Router::builder().on("tests.index", index).build().unwrap();
    let relay = Running::start(Relay::new(store.clone(), router));
    store.append_envelopes(&[1, 2, 3].map(|order| placed(order).with_aggregate("customer", "7"))).unwrap();
    until("the events are dispatched", async || store.rows().iter().all(|row| row.finished_at.is_some()))
        .await;
    interrupt(&store, "tests.index").await;

    let mut request = Erase::new("customer", "7");
    let error = store.erase(&request).await.unwrap_err();
    assert!(error.to_string().contains("an unfinished catch-up"), "{error}");
    request.wait = Duration::from_hours(1);
    assert_eq!(store.erase(&request).await.unwrap().events, 3);
    relay.stop().await;
    assert_eq!(calls.of("index"), 6);
}

/// Stores three dead letters of one key.
async fn dead_letters(database: &TestDatabase) {
    Sql::new(database).append(&[1, 2, 3].map(|order| placed(order).with_ordering_key("shop"))).await;
    let die = "UPDATE outbox SET status = 'dead', finished_at = created_at, error_class = 'timeout', last_error = 'no'";
    database.db.execute_unprepared(die).await.unwrap();
}

/// Delivers all rows to a handler whose first call fails, and returns the orders of its calls.
async fn calls_after_one_failure(database: &TestDatabase) -> Vec<i32> {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = calls.clone();
    let handle = move |event: OrderPlaced| {
        let mut seen = seen.lock().unwrap();
        seen.push(event.order_id);
        std::future::ready(if seen.len() == 1 { Err(HandlerError::transient("no")) } else { Ok(()) })
    };
    let router = Router::builder().discover_only([]).on("mail.send", handle).build().unwrap();
    TestRelay::new(SeaOrmStore::new(database.db.clone()), router).drain().await.assert_all_dispatched();
    calls.lock().unwrap().clone()
}

async fn one_command_replays_the_dead_letters_of_a_key_in_their_order(database: &TestDatabase) {
    dead_letters(database).await;
    outbox(database, &["replay", "3", "1", "2"]).await.success();
    assert_eq!(calls_after_one_failure(database).await, [1, 1, 2, 3]);
}

async fn a_replay_is_delivered_although_its_dead_letter_was_deleted(database: &TestDatabase) {
    dead_letters(database).await;
    outbox(database, &["replay", "1"]).await.success();
    database.db.execute_unprepared("DELETE FROM outbox WHERE status = 'dead'").await.unwrap();
    assert_eq!(calls_after_one_failure(database).await, [1, 1]);
}
