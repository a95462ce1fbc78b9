use outbox_core::{
    ErrorClass, HandlerError, MessageContext, OutboxOperator, OutboxRow, OutboxStore, OutboxTools, Relay,
    RelayConfig, Router, RouterBuilder, State, Status, Step,
    operate::{EffectState, Purge, PurgeTarget},
    testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    conformance::When,
    database::TestDatabase,
    events::{CodeRequested, OrderPlaced, placed, placed_many},
    for_each_database,
    payments::timed_out,
    running::{Running, fast},
    subject::{Memory, Sql, Subject},
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

const ID: &str = "payments.charge";

#[derive(Clone, Copy, Debug)]
enum Call {
    Succeeds,
    Hangs,
    Panics,
    IsRefused,
    Fails(fn() -> HandlerError),
    HasNoAnswer,
}

/// What the next calls do, and how many were made. Later ones succeed.
#[derive(Clone, Default)]
struct Provider(Arc<Mutex<(Vec<Call>, usize)>>);

impl Provider {
    fn with(calls: &[Call]) -> Self {
        Self(Arc::new(Mutex::new((calls.to_vec(), 0))))
    }

    fn calls(&self) -> usize {
        self.0.lock().unwrap().1
    }

    fn router(&self) -> RouterBuilder {
        // The timeout also covers the recording of the call, so it is short only if the next call hangs.
        let (script, calls) = &*self.0.lock().unwrap();
        let seconds = if matches!(script.get(*calls), Some(Call::Hangs)) { 1 } else { 60 };
        Router::builder().state(self.clone()).on(ID, charge).timeout(ID, Duration::from_secs(seconds))
    }
}

async fn charge(_: OrderPlaced, step: Step, State(provider): State<Provider>) -> Result<(), HandlerError> {
    step.once(|_| request(provider)).await
}

async fn request(provider: Provider) -> Result<(), HandlerError> {
    let call = {
        let (script, calls) = &mut *provider.0.lock().unwrap();
        *calls += 1;
        script.get(*calls - 1).copied().unwrap_or(Call::Succeeds)
    };
    match call {
        Call::Hangs => std::future::pending().await,
        Call::Panics => panic!("in the middle of the call"),
        Call::IsRefused => Err(HandlerError::not_sent("connection refused")),
        Call::Fails(error) => Err(error()),
        Call::HasNoAnswer => Err(HandlerError::uncertain("connection reset")),
        Call::Succeeds => Ok(()),
    }
}

fn relay<S: OutboxStore + Clone>(store: &S, router: RouterBuilder) -> Relay<S> {
    let mut config = fast();
    (config.retry.base, config.circuit.base) = (Duration::from_millis(1), Duration::from_millis(1));
    Relay::new(store.clone(), router.build().unwrap()).with_config(config)
}

/// Runs a relay until all rows are finished. Returns the newest one.
async fn finish(subject: &impl Subject, router: RouterBuilder) -> OutboxRow {
    let running = Running::start(relay(subject.store(), router));
    until("all are finished", || async { subject.rows().await.iter().all(|row| row.finished_at.is_some()) })
        .await;
    running.stop().await;
    subject.rows().await.pop().unwrap()
}

async fn effect(subject: &impl Subject, row: &OutboxRow) -> (EffectState, Option<String>) {
    let [effect] = subject.store().show(row.id, false).await.unwrap().effects.try_into().unwrap();
    (effect.state, effect.receipt)
}

fn class(row: &OutboxRow) -> Option<ErrorClass> {
    row.last_error.as_ref().map(|(class, _)| *class)
}

/// Drops a relay during its call, as a crash does, and releases the row.
async fn crash(subject: &impl Subject, provider: &Provider) {
    let [id] = subject.append(&[placed(1)]).await.try_into().unwrap();
    let relay = relay(subject.store(), provider.router().timeout(ID, Duration::from_hours(1)));
    tokio::select! {
        _ = relay.pass() => unreachable!("the call hangs"),
        () = until("it is called", || async { provider.calls() == 1 }) => {}
    }
    subject.store().release(id).when(chrono::Utc::now() + Duration::from_hours(1)).await.unwrap();
}

async fn each_end_of_a_call(subject: &impl Subject) {
    for (call, calls, expected) in [
        (Call::Succeeds, 1, (EffectState::Done, None)),
        (Call::IsRefused, 2, (EffectState::Done, None)),
        (Call::Hangs, 1, (EffectState::Uncertain, None)),
        (Call::Panics, 1, (EffectState::Uncertain, None)),
        (Call::HasNoAnswer, 1, (EffectState::Uncertain, None)),
        (Call::Fails(timed_out), 1, (EffectState::Uncertain, None)),
        (Call::Fails(|| HandlerError::unavailable("503")), 1, (EffectState::Uncertain, None)),
        (Call::Fails(|| HandlerError::terminal("400")), 1, (EffectState::Uncertain, None)),
    ] {
        let provider = Provider::with(&[call]);
        subject.append(&[placed(1)]).await;
        let row = finish(subject, provider.router()).await;
        let expected_class = (expected.0 == EffectState::Uncertain).then_some(ErrorClass::Uncertain);
        assert_eq!(
            (provider.calls(), class(&row), effect(subject, &row).await),
            (calls, expected_class, expected),
            "{call:?}"
        );
    }
    let provider = Provider::with(&[Call::Hangs]);
    crash(subject, &provider).await;
    let row = finish(subject, provider.router()).await;
    assert_eq!((provider.calls(), class(&row)), (1, Some(ErrorClass::Uncertain)));
    subject.store().replay(row.id, "ann", Some("the provider has nothing")).await.unwrap();
    let row = finish(subject, provider.router()).await;
    assert_eq!(
        (provider.calls(), row.status, effect(subject, &row).await),
        (2, Status::Dispatched, (EffectState::Done, None))
    );
}

for_each_database!(
    only_an_operator_repeats_a_call_that_may_have_had_its_effect,
    records_are_shown_and_purged_with_the_history
);

async fn only_an_operator_repeats_a_call_that_may_have_had_its_effect(database: &TestDatabase) {
    each_end_of_a_call(&Sql::new(database)).await;
}

#[outbox_tests::test]
async fn the_store_in_memory_records_calls_too() {
    each_end_of_a_call(&Memory::default()).await;
}

async fn records_are_shown_and_purged_with_the_history(database: &TestDatabase) {
    let (subject, provider) = (Sql::new(database), Provider::with(&[Call::Succeeds, Call::Hangs]));
    let [id] = subject.append(&[placed(1)]).await.try_into().unwrap();
    finish(&subject, provider.router()).await;
    // The relay has died after the call, before the mark.
    database
        .db
        .execute_unprepared(
            "UPDATE outbox SET status = 'pending', finished_at = NULL, handler_progress = NULL",
        )
        .await
        .unwrap();
    assert_eq!((finish(&subject, provider.router()).await.status, provider.calls()), (Status::Dispatched, 1));
    let shown = outbox(database, &["--json", "show", &id.to_string()]).await.success().json();
    assert_eq!(shown["effects"][0]["state"], "done");

    subject.append(&[placed(2)]).await;
    finish(&subject, provider.router()).await;
    let now = Some(chrono::Utc::now() + Duration::from_hours(1));
    let (store, purge) = (
        SeaOrmStore::new(database.db.clone()),
        Purge { target: PurgeTarget::History, older_than: Duration::ZERO, limit: 10 },
    );
    assert_eq!(store.purge(&purge).when(now).await.unwrap().rows, 0, "a catch-up could repeat the call");
    store.purge(&Purge { target: PurgeTarget::Dispatched, ..purge }).when(now).await.unwrap();
    assert_eq!(
        (store.purgeable(&purge).when(now).await.unwrap(), store.purge(&purge).when(now).await.unwrap().rows),
        (1, 1)
    );
    assert_eq!(
        (
            database.count("outbox_effects").await,
            database.count("outbox_effects WHERE state = 'uncertain'").await
        ),
        (1, 1)
    );
}

#[outbox_tests::test]
async fn an_event_that_does_not_decode_is_not_uncertain() {
    let (subject, mut event) = (Memory::default(), placed(1));
    event.payload = "[]".to_owned();
    subject.append(&[event]).await;
    assert_eq!(class(&finish(&subject, Provider::default().router()).await), Some(ErrorClass::Decode));
}

/// The operator sees a dead letter of another class, and can't know that a call was made.
#[outbox_tests::test]
async fn a_replay_repeats_no_call_that_was_never_reported_as_uncertain() {
    let (subject, provider) = (Memory::default(), Provider::with(&[Call::Hangs]));
    crash(&subject, &provider).await;
    let dead = finish(
        &subject,
        Router::builder().on(ID, |_: OrderPlaced| async { Err(HandlerError::terminal("another build")) }),
    )
    .await;
    subject.store().replay(dead.id, "ann", None).await.unwrap();
    assert_eq!(
        (class(&finish(&subject, provider.router()).await), provider.calls()),
        (Some(ErrorClass::Uncertain), 1)
    );
}

#[outbox_tests::test(start_paused = true)]
async fn a_provider_that_hangs_does_not_turn_a_backlog_into_dead_letters() {
    let (store, provider) = (MemoryStore::default(), Provider::with(&[Call::Hangs; 500]));
    store.append_envelopes(&placed_many(500)).unwrap();
    let relay =
        Relay::new(store.clone(), provider.router().build().unwrap()).with_config(RelayConfig::default());
    relay.run(tokio::time::sleep(Duration::from_secs(10))).await.unwrap();
    assert!((10..100).contains(&provider.calls()), "{}", provider.calls());
}

/// Replays of many rows leave out the class `uncertain`.
#[outbox_tests::test]
async fn the_rejection_of_another_handler_hides_no_uncertain_effect() {
    for rejected_in in [1, 2] {
        let (subject, provider) = (Memory::default(), Provider::with(&[Call::HasNoAnswer]));
        subject.append(&[placed(1)]).await;
        let mail = move |_: OrderPlaced, message: MessageContext| async move {
            Err(if message.attempt() < rejected_in {
                HandlerError::transient("busy")
            } else {
                HandlerError::terminal("no address")
            })
        };
        let router = Router::builder().on("mail.send", mail).state(provider).on(ID, charge);
        assert_eq!(class(&finish(&subject, router).await), Some(ErrorClass::Uncertain), "{rejected_in}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_that_is_too_late_hides_no_uncertain_effect() {
    let (subject, provider) = (Memory::default(), Provider::with(&[Call::Hangs]));
    let events = [1, 2].map(|account_id| outbox_core::Envelope::new(&CodeRequested { account_id }).unwrap());
    let send = |_: CodeRequested, step: Step, state: State<Provider>| {
        charge(OrderPlaced { order_id: 1, total_cents: 1 }, step, state)
    };
    let router = || Router::builder().state(provider.clone()).on(ID, send);
    subject.append(&events[..1]).await;
    let crashing = relay(subject.store(), router());
    tokio::time::timeout(Duration::from_secs(1), crashing.pass()).await.unwrap_err();
    subject.append(&events[1..]).await;
    tokio::time::advance(Duration::from_hours(24)).await;
    finish(&subject, router()).await;
    let rows = subject.rows().await;
    let ends = rows.iter().map(|row| (class(row).unwrap(), row.resolved_at.is_some()));
    assert_eq!(
        (ends.collect(), provider.calls()),
        (vec![(ErrorClass::Uncertain, false), (ErrorClass::TooLate, true)], 1)
    );
}
