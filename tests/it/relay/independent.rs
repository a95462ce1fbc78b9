use super::builds::{Behaviour, Log, Step, relay, run, steps};
use chrono::DateTime;
use outbox_core::{
    HandlerError, OutboxOperator, Router, Status,
    operate::{HandlerSignals, Pause},
    testing::{FaultPoint, MemoryStore, Stored, TestRelay},
};
use outbox_seaorm::{HandlerPool, Tx};
use outbox_tests::{
    conformance::repeating,
    database::TestDatabase,
    events::CodeRequested,
    for_each_database,
    running::Running,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

for_each_database! {
    a_handler_that_is_down_holds_up_no_other_if_it_is_independent,
    an_independent_handler_with_a_transaction_commits_once,
    a_new_handler_catches_up_while_events_keep_coming,
}

async fn signals_of(store: &impl OutboxOperator, id: &str) -> HandlerSignals {
    store.signals().await.unwrap().handlers.into_iter().find(|handler| handler.id == id).unwrap()
}

async fn a_handler_that_is_down_holds_up_no_other_if_it_is_independent(database: &TestDatabase) {
    let (subject, log) = (Sql::new(database), Log::default());
    log.set("mail.send", Behaviour::BeDown);
    let router = log.router(&["mail.send", "search.index"]).independent("mail.send");
    let relay = run(subject.store(), "shop", router).await;
    subject.append(&steps(0..300, 100)).await;
    until("all are dispatched", async || database.count("outbox WHERE status = 'dispatched'").await == 300)
        .await;
    log.assert_in_order("search.index", 0..300, 100);
    let (mail, search) =
        (signals_of(subject.store(), "mail.send").await, signals_of(subject.store(), "search.index").await);
    assert_eq!((mail.backlog(), mail.is_independent, search.backlog()), (300, true, 0));
    log.set("mail.send", Behaviour::Succeed);
    until("no delivery is open", async || {
        database.count("outbox_deliveries WHERE status <> 'dispatched'").await == 0
    })
    .await;
    relay.stop().await;
    log.assert_in_order("mail.send", 0..300, 100);
}

async fn an_independent_handler_with_a_transaction_commits_once(database: &TestDatabase) {
    async fn book(step: Step, tx: Tx) -> Result<(), HandlerError> {
        tx.begin().await?.execute_unprepared(&format!("INSERT INTO booked VALUES ({})", step.number)).await?;
        Ok(())
    }
    database.db.execute_unprepared("CREATE TABLE booked (number INT)").await.unwrap();
    let subject = Sql::new(database);
    subject.append(&steps(0..6, 2)).await;
    let router = Router::builder().state(HandlerPool::new(database.db.clone())).on("ledger.book", book);
    let mut relay = TestRelay::new(subject.store().clone(), router.independent("*").build().unwrap());
    relay.crash_at(FaultPoint::AfterHandler);
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    assert_eq!((drained.crashes, database.count("booked").await), (1, 6));
    Stored::of(subject.store()).await.assert_all(Status::Dispatched);
}

async fn a_new_handler_catches_up_while_events_keep_coming(database: &TestDatabase) {
    let (subject, log) = (Sql::new(database), Log::default());
    let old = run(subject.store(), "shop", log.router(&["mail.send"])).await;
    // More than one step of a catch-up reads.
    outbox_tests::subject::append(&database.db, &steps(0..1_200, 40)).await;
    until("the mails are sent", async || log.count("mail.send") == 1_200).await;
    old.stop().await;
    let new = run(subject.store(), "shop", log.router(&["mail.send", "search.index"])).await;
    let request = repeating("search.index", DateTime::UNIX_EPOCH);
    let saves = async {
        for first in (1_200..1_400).step_by(10) {
            subject.append(&steps(first..first + 10, 40)).await;
        }
    };
    let (report, ()) = tokio::join!(subject.store().catch_up(&request, "ann", None), saves);
    let report = report.unwrap();
    assert!(report.events >= 1_200 && report.busy_keys.is_empty(), "{report:?}");
    until("nothing is left", async || signals_of(subject.store(), "search.index").await.backlog() == 0).await;
    new.stop().await;
    log.assert_in_order("mail.send", 0..1_400, 40);
    for key in 0..40 {
        let calls: Vec<_> =
            log.calls("search.index").into_iter().filter(|number| number % 40 == key).collect();
        let mut rest = calls.iter();
        assert!((key..1_400).step_by(40).all(|number| rest.any(|call| *call == number)), "{calls:?}");
        assert_eq!(calls.last(), Some(&(1_360 + key)), "{calls:?}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_hanging_or_paused_independent_handler_takes_no_slots_from_others() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set("crm.sync", Behaviour::Take(Duration::MAX));
    store.pause(&Pause::Handler("sms.send".into()), "ann", None).await.unwrap();
    let router = log
        .add_v2(log.router(&["mail.send", "sms.send", "search.index"]), "crm.sync")
        .accept_risk("old-version:*");
    let relay = run(&store, "shop", router.independent("crm.*").independent("*.send")).await;
    store.append_envelopes(&[steps(0..150, 150), super::builds::steps_v2(150..300, 300)].concat()).unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(["search.index", "mail.send", "sms.send"].map(|id| log.count(id)), [150, 150, 0]);
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_dead_delivery_is_reported_with_its_handler_and_blocks_only_that() {
    let (store, log, letters) = (MemoryStore::default(), Log::default(), Arc::new(Mutex::new(Vec::new())));
    log.set("mail.send", Behaviour::Reject(1));
    let (router, alerts) =
        (log.router(&["mail.send", "search.index"]).independent("mail.send"), letters.clone());
    let relay = relay(&store, "shop", router)
        .on_dead_letter(move |letter| alerts.lock().unwrap().push(letter.clone()));
    let relay = Running::start(relay);
    store.append_envelopes(&steps(0..4, 1)).unwrap();
    sleep(Duration::from_mins(1)).await;
    assert_eq!((log.calls("mail.send"), log.calls("search.index")), (vec![0], vec![0, 1, 2, 3]));
    let letter = letters.lock().unwrap().pop().unwrap();
    assert!(
        letter.to_string().starts_with("outbox row -1 (deploys.step-taken.v1 for mail.send) is dead"),
        "{letter}"
    );
    log.set("mail.send", Behaviour::Succeed);
    store.replay(letter.id, "ann", None).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    relay.stop().await;
    assert_eq!((log.calls("mail.send"), log.count("search.index")), (vec![0, 1, 2, 3], 4));
}

#[outbox_tests::test]
async fn an_uncertain_result_stays_a_dead_letter_when_its_event_is_too_late() {
    let store = MemoryStore::default();
    store.append(CodeRequested { account_id: 1 });
    let router = Router::builder()
        .on("sms.send", async |_: CodeRequested| Err::<(), _>(HandlerError::uncertain("no answer")))
        .on("mail.send", async |_: CodeRequested| Err::<(), _>(HandlerError::transient("not yet")));
    let drained = TestRelay::new(store.clone(), router.build().unwrap()).drain().await;
    drained.assert_dead(1);
    let row = store.rows().remove(0);
    assert_eq!((row.last_error.unwrap().0, row.resolved_at), (outbox_core::ErrorClass::Uncertain, None));
}
