use super::builds::{Behaviour, Log, run, steps, steps_v2};
use outbox_core::{
    Envelope, EventSet, HandlerError, OutboxStore, Relay, RelayConfig, Router, RouterBuilder, State, Status,
    testing::{MemoryStore, TestRelay},
};
use outbox_seaorm::{HandlerPool, Tx};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, OrderShipped, placed, placed_many},
    for_each_database,
    interposed::{Asked, Interposed},
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

for_each_database! {
    a_handler_that_a_deploy_adds_misses_no_event,
    relays_with_different_handlers_hand_events_over_to_each_other,
    a_handler_gets_a_new_version_once_it_reads_it,
    a_transaction_commits_no_added_event_after_a_later_one_despite_a_crash,
}

/// Calls of the handlers "mail.confirm" and "search.index".
#[derive(Clone, Debug, Default)]
struct Calls(Arc<[AtomicUsize; 2]>);

impl Calls {
    fn counts(&self) -> [usize; 2] {
        self.0.each_ref().map(|calls| calls.load(SeqCst))
    }
}

async fn mail(_: OrderPlaced, State(calls): State<Calls>) -> Result<(), HandlerError> {
    calls.0[0].fetch_add(1, SeqCst);
    Ok(())
}

async fn index(_: OrderPlaced, State(calls): State<Calls>) -> Result<(), HandlerError> {
    calls.0[1].fetch_add(1, SeqCst);
    Ok(())
}

/// All relays have the same name, like the pods of a deployment. If they didn't tell each other apart, the old ones would
/// take events from a new one, and its additional handler would never get them.
fn start(store: &(impl OutboxStore + Clone), router: RouterBuilder) -> Running {
    let relay = Relay::new(store.clone(), router.build().unwrap());
    Running::start(relay.with_config(RelayConfig { name: "shop".into(), ..fast() }))
}

async fn is_announced(database: &TestDatabase, relays: i64) -> bool {
    database.count("outbox_control WHERE kind = 'relay'").await == relays
}

async fn a_handler_that_a_deploy_adds_misses_no_event(database: &TestDatabase) {
    let subject = Sql::new(database);
    let calls = Calls::default();
    let router = || Router::builder().state(calls.clone());
    let old_relays = [(); 2].map(|()| start(subject.store(), router().on("mail.confirm", mail)));
    until("the old version runs", async || is_announced(database, 2).await).await;
    let new_relay = start(subject.store(), router().on("mail.confirm", mail).on("search.index", index));
    until("the new version runs", async || is_announced(database, 3).await).await;
    // The old relays don't know it yet.
    for _ in 0..10 {
        subject.append(&placed_many(20)).await;
    }
    until("all are dispatched", async || database.count("outbox WHERE status = 'dispatched'").await == 200)
        .await;
    for relay in old_relays {
        relay.stop().await;
    }
    new_relay.stop().await;
    assert_eq!(calls.counts(), [200, 200]);
}

async fn relays_with_different_handlers_hand_events_over_to_each_other(database: &TestDatabase) {
    let (subject, log) = (Sql::new(database), Log::default());
    let old = run(subject.store(), "shop", log.router(&["mail.send"])).await;
    let new = run(subject.store(), "shop", log.router(&["sms.send"])).await;
    subject.append(&steps(0..30, 3)).await;
    until("both have all events", async || log.count("mail.send") + log.count("sms.send") == 60).await;
    old.stop().await;
    new.stop().await;
    log.assert_in_order("mail.send", 0..30, 3);
    log.assert_in_order("sms.send", 0..30, 3);
}

async fn a_handler_gets_a_new_version_once_it_reads_it(database: &TestDatabase) {
    let (subject, log) = (Sql::new(database), Log::default());
    let service = run(subject.store(), "web", log.add_v2(Router::builder(), "mail.send")).await;
    let worker = run(subject.store(), "worker", log.router(&["mail.send", "search.index"])).await;
    // The worker could read the second half, but that has to wait behind the first.
    subject.append(&[steps_v2(0..10, 2), steps(10..20, 2)].concat()).await;
    until("the mails are sent", async || log.count("mail.send") == 20).await;
    worker.stop().await;
    assert_eq!(log.count("search.index"), 0);
    let worker = log.add_v2(log.add_v2(Router::builder(), "mail.send"), "search.index");
    let worker = run(subject.store(), "worker", worker).await;
    until("the index has them", async || log.count("search.index") == 20).await;
    worker.stop().await;
    service.stop().await;
    log.assert_in_order("search.index", 0..20, 2);
    assert_eq!((log.count("mail.send"), database.count("outbox_deliveries").await), (20, 0));
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_that_is_rolled_back_gets_its_events_when_it_returns() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let new = || run(&store, "shop", log.router(&["mail.send", "search.index"]));
    log.set("search.index", Behaviour::Fail);
    let first = new().await;
    store.append_envelopes(&steps(0..4, 2)).unwrap();
    until("it has failed", async || store.history().len() == 2).await;
    first.stop().await;
    let old = run(&store, "shop", log.router(&["mail.send"])).await;
    store.append_envelopes(&steps(4..8, 2)).unwrap();
    sleep(Duration::from_secs(15)).await;
    assert_eq!(store.deliveries().len(), 0, "it may only restart");
    sleep(Duration::from_secs(30)).await;
    assert_eq!((log.count("mail.send"), store.deliveries().len()), (8, 8));
    sleep(Duration::from_mins(15)).await;
    old.stop().await;
    store.append_envelopes(&steps(8..12, 2)).unwrap();
    log.set("search.index", Behaviour::Succeed);
    let second = new().await;
    until("it has all events", async || log.count("search.index") == 12).await;
    log.assert_in_order("search.index", 0..12, 2);
    log.assert_in_order("mail.send", 0..12, 2);
    sleep(Duration::from_mins(11)).await;
    assert!(store.control().await.unwrap().queues.is_empty(), "the relay stops asking for deliveries");
    second.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_setting_shortens_the_wait_for_another_program() {
    let (store, log) = (MemoryStore::default(), Log::default());
    run(&store, "worker", log.router(&["mail.send", "search.index"])).await.stop().await;
    let config = RelayConfig {
        program: "web".into(),
        wait_for_programs: Some(Duration::from_mins(5)),
        ..RelayConfig::default()
    };
    let web = Running::start(
        Relay::new(store.clone(), log.router(&["mail.send"]).build().unwrap()).with_config(config),
    );
    store.append_envelopes(&steps(0..4, 2)).unwrap();
    sleep(Duration::from_mins(4)).await;
    assert_eq!(log.count("mail.send"), 0);
    sleep(Duration::from_mins(2)).await;
    assert_eq!((log.count("mail.send"), store.deliveries().len()), (4, 4));
    web.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_ends_on_the_newest_event_although_the_first_mark_hangs() {
    for (loses_leases, calls) in [(true, &[0, 1, 2, 0, 1, 2][..]), (false, &[0, 1, 2])] {
        let (store, log, has_hung) = (MemoryStore::default(), Log::default(), AtomicBool::new(false));
        log.set("mail.send", Behaviour::Take(Duration::from_secs(1)));
        let hangs = move |asked: Asked<'_>| match asked {
            Asked::Mark(_) => !has_hung.swap(true, SeqCst),
            other => loses_leases && matches!(other, Asked::Renew),
        };
        store.append_envelopes(&steps(0..3, 1)).unwrap();
        let hanging = Interposed::without_answers(store.clone(), hangs);
        let relay = run(&hanging, "shop", log.router(&["mail.send"])).await;
        sleep(Duration::from_mins(5)).await;
        relay.stop().await;
        assert_eq!(log.calls("mail.send"), calls);
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_process_that_dies_soon_after_each_start_blames_no_event() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set("mail.send", Behaviour::Take(Duration::from_secs(3)));
    store.append_envelopes(&steps(0..5, 1)).unwrap();
    let config =
        RelayConfig { program: "shop".into(), lease: Duration::from_secs(1), ..RelayConfig::default() };
    let relay = Relay::new(store.clone(), log.router(&["mail.send"]).build().unwrap()).with_config(config);
    for _ in 0..50 {
        timeout(Duration::from_secs(2), relay.run(pending())).await.unwrap_err();
        sleep(Duration::from_secs(2)).await;
    }
    assert!(store.rows()[0].crashes > 0);
    let relay = Running::start(relay);
    until("all are delivered", async || log.count("mail.send") == 5).await;
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn events_wait_for_the_handlers_of_another_program() {
    let store = MemoryStore::default();
    let calls = Calls::default();
    let router = || Router::builder().state(calls.clone()).on("mail.confirm", mail);
    let start = |program: &str, router: RouterBuilder| {
        let config = RelayConfig { program: program.to_owned(), ..RelayConfig::default() };
        Running::start(Relay::new(store.clone(), router.build().unwrap()).with_config(config))
    };
    let worker = || start("worker", router().on("search.index", index));
    let first = worker();
    sleep(Duration::from_secs(5)).await;
    start("web", router()).stop().await;
    first.stop().await;
    // It has started after the worker, and has never seen it.
    let web = start("web", router());
    store.append_envelopes(&placed_many(5)).unwrap();
    sleep(Duration::from_mins(15)).await;
    assert_eq!(calls.counts(), [0, 0]);
    let second = worker();
    until("all are dispatched", async || store.rows().iter().all(|row| row.status == Status::Dispatched))
        .await;
    second.stop().await;
    web.stop().await;
    assert_eq!(calls.counts(), [5, 5]);
}

async fn a_transaction_commits_no_added_event_after_a_later_one_despite_a_crash(database: &TestDatabase) {
    #[derive(EventSet)]
    enum Either {
        Placed(OrderPlaced),
        Shipped(OrderShipped),
    }
    async fn book(event: Either, tx: Tx) -> Result<(), HandlerError> {
        let number = match event {
            Either::Placed(order) => order.order_id.to_string(),
            Either::Shipped(order) => order.carrier,
        };
        tx.begin().await?.execute_unprepared(&format!("INSERT INTO booked VALUES ({number})")).await?;
        Ok(())
    }
    database.db.execute_unprepared("CREATE TABLE booked (number INT)").await.unwrap();
    let (subject, config) = (Sql::new(database), RelayConfig { program: "shop".to_owned(), ..fast() });
    let shipped = |carrier: &str| Envelope::new(&OrderShipped { carrier: carrier.to_owned() }).unwrap();
    subject.append(&[shipped("1"), placed(2)].map(|event| event.with_ordering_key("order"))).await;
    let router = || Router::builder().state(HandlerPool::new(database.db.clone()));
    let old = router().ignore::<OrderShipped>();
    let old = old.on("ledger.book", |order: OrderPlaced, tx: Tx| book(Either::Placed(order), tx));
    let store = Interposed::without_answers(subject.store().clone(), |asked| matches!(asked, Asked::Mark(_)));
    let old = Relay::new(store, old.build().unwrap()).with_config(config.clone());
    tokio::select! {
        ended = old.pass() => unreachable!("its marks get no response: {ended:?}"),
        () = until("the second event is booked", async || database.count("booked").await == 1) => {}
    }

    subject.append(&[shipped("3").with_ordering_key("order")]).await;
    let new = router().on_set("ledger.book", book).build().unwrap();
    TestRelay::new(subject.store().clone(), new).with_config(config).drain().await.assert_all_dispatched();
    assert_eq!((database.count("booked").await, database.count("booked WHERE number > 1").await), (2, 2));
}
