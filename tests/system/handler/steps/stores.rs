use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use outbox_core::{
    ErrorClass, HandlerError, MessageContext, OutboxOperator, OutboxStore, Relay, Router, RouterBuilder,
    State, Step, spi::EffectChange,
};
use outbox_seaorm::Tx;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    payments::{self, CHARGE, Provider, Reply, class, effect, relay, timed_out},
    subject::{Memory, Sql, Subject},
};
use outbox_web::{Console, Operator};
use sea_orm::{ConnectionTrait, DbBackend};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tower::ServiceExt;

for_each_database! {
    a_crash_at_any_point_leaves_one_charge_and_one_commit,
    a_slow_provider_is_not_called_again,
    a_stored_result_serves_retries_and_replays,
    an_expired_event_is_settled_and_not_charged_again,
    the_settling_time_counts_by_the_clock_of_the_store,
    a_step_within_the_transaction_is_refused_only_where_it_would_block,
    the_commands_say_what_a_replay_does_with_a_step on [sqlite], // The database makes no difference.
    records_are_durable_without_synchronous_commit on [postgres], // Only PostgreSQL has that setting.
}

async fn settle(tx: &Tx) -> Result<(), HandlerError> {
    tx.begin().await?.execute_unprepared("INSERT INTO settled VALUES (1)").await?;
    Ok(())
}

async fn charge(
    _: OrderPlaced,
    step: Step,
    State(provider): State<Provider>,
    tx: Tx,
) -> Result<(), HandlerError> {
    provider.pay(step).await?;
    settle(&tx).await
}

async fn with_table(database: &TestDatabase) -> Sql {
    database.db.execute_unprepared("CREATE TABLE settled (n INT)").await.unwrap();
    Sql::new(database)
}

fn router(subject: &Sql, provider: &Provider) -> RouterBuilder {
    Router::builder().state(subject.store().handler_pool()).state(provider.clone())
}

async fn a_crash_at_any_point_leaves_one_charge_and_one_commit(database: &TestDatabase) {
    let subject = with_table(database).await;
    let settled = async || database.count("settled").await.try_into().unwrap();
    payments::check_crashes(&subject, |provider| router(&subject, provider).on(CHARGE, charge), settled)
        .await;
}

async fn a_slow_provider_is_not_called_again(database: &TestDatabase) {
    payments::check_slow_provider(&Sql::new(database)).await;
}

async fn a_stored_result_serves_retries_and_replays(database: &TestDatabase) {
    payments::check_replays(&Sql::new(database)).await;
}

async fn an_expired_event_is_settled_and_not_charged_again(database: &TestDatabase) {
    payments::check_expiry(&Sql::new(database)).await;
}

#[outbox_tests::test]
async fn the_store_in_memory_has_steps_too() {
    type Settled = Arc<Mutex<BTreeSet<outbox_core::MessageId>>>;
    let charge = async |_: OrderPlaced, step: Step, cx: MessageContext, state: State<(Provider, Settled)>| {
        let State((provider, settled)) = state;
        provider.pay(step).await?;
        settled.lock().unwrap().insert(cx.message_id());
        Ok::<_, HandlerError>(())
    };
    let settled = Settled::default();
    let router =
        |provider: &Provider| Router::builder().state((provider.clone(), settled.clone())).on(CHARGE, charge);
    payments::check_crashes(&Memory::default(), router, async || settled.lock().unwrap().len() as u64).await;
    payments::check_slow_provider(&Memory::default()).await;
    payments::check_replays(&Memory::default()).await;
    payments::check_expiry(&Memory::default()).await;
}

/// The relay's clock isn't pinned, so the record is made older instead.
async fn the_settling_time_counts_by_the_clock_of_the_store(database: &TestDatabase) {
    let (subject, provider, event) =
        (Sql::new(database), Provider::with(&[Reply::Fails(timed_out)]), placed(1));
    let (store, id) = (subject.store(), subject.append(std::slice::from_ref(&event)).await[0]);
    let relay = Relay::new(store.clone(), provider.router().build().unwrap());
    let pass = async || {
        relay.pass().await.unwrap();
        store.retry_now(id).await.unwrap();
    };
    let before = store.clock().await.unwrap();
    pass().await;
    pass().await;
    let mut record = effect(&subject, id, true).await;
    assert!((before..=store.clock().await.unwrap()).contains(&record.started_at), "{record:?}");

    record.started_at -= Duration::from_mins(6);
    let change = EffectChange {
        message_id: event.message_id,
        handler: CHARGE,
        from: Some(record.token),
        to: Some(&record),
    };
    store.change_effect(&change).await.unwrap();
    pass().await;
    assert_eq!((provider.counts(), provider.books().searches), ([1, 0, 0], 2));
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
    assert_eq!(provider.counts(), [2, 1, 1]);
}

async fn a_step_within_the_transaction_is_refused_only_where_it_would_block(database: &TestDatabase) {
    let (subject, provider) = (with_table(database).await, Provider::with(&[]));
    let charge = async |_: OrderPlaced, step: Step, State(provider): State<Provider>, tx: Tx| {
        settle(&tx).await?;
        provider.pay(step).await.map(drop)
    };
    let id = subject.append(&[placed(1)]).await[0];
    relay(&subject, router(&subject, &provider).on(CHARGE, charge)).drain().await;
    let row = subject.row_by_id(id).await;
    if database.db.get_database_backend() == DbBackend::Sqlite {
        assert_eq!((provider.counts()[0], class(&row)), (0, Some(ErrorClass::Terminal)));
        assert!(row.last_error.unwrap().1.contains("await the step before `tx.begin()`"));
    } else {
        assert_eq!((provider.counts()[0], class(&row), database.count("settled").await), (1, None, 1));
    }
}

async fn console_page(subject: &Sql, path: &str) -> String {
    let console = Console::new(subject.store().clone()).into_router();
    let request = Request::get(path).extension(Operator::new("ann").may_see_payloads(true));
    let response = console.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap()
}

async fn the_commands_say_what_a_replay_does_with_a_step(database: &TestDatabase) {
    let (subject, provider) = (Sql::new(database), Provider::with(&[Reply::ChargesSilently(timed_out)]));
    provider.books().search_errors.push_back(HandlerError::terminal("wrong key"));
    provider.books().settle_errors.push_back(HandlerError::uncertain("hm"));
    let run = async |arguments: &[&str]| outbox(database, arguments).await.success();
    subject.append(&[placed(1)]).await;
    let mut relay = relay(&subject, provider.router());
    relay.drain().await;
    let shown = run(&["show", "1"]).await.out;
    assert!(shown.contains("asking") && shown.contains("none yet; no other call until 20"), "{shown}");
    assert!(run(&["--json", "show", "1"]).await.json()["effects"][0]["settles_at"].is_string());
    run(&["replay", "1"]).await;

    relay.drain().await;
    for format in [&[][..], &["--json"]] {
        assert!(!run(&[format, &["show", "2"]].concat()).await.out.contains("ch_1"));
        assert!(run(&[format, &["show", "2", "--payload"]].concat()).await.out.contains("ch_1"));
    }
    for (query, is_shown) in [("", false), ("?show=payload", true)] {
        let page = console_page(&subject, &format!("/events/2{query}")).await;
        assert!(page.contains("result-stored") && page.contains("ch_1 &lt;b&gt;") == is_shown, "{page}");
    }
    assert_eq!(outbox(database, &["replay", "--all", "--repeat-calls"]).await.code, Some(2));
    let repeated = run(&["replay", "2", "--repeat-calls"]).await.err;
    assert!(
        repeated.starts_with("payments.charge calls again in 1 row (2), whose call has had"),
        "{repeated}"
    );
    relay.drain().await.assert_all_dispatched();
    assert_eq!(provider.counts(), [2, 2, 1]);
}

/// A deferred trigger sees the setting with which its transaction commits.
async fn records_are_durable_without_synchronous_commit(database: &TestDatabase) {
    let watch = "CREATE TABLE commits (setting text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
            BEGIN INSERT INTO commits VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER note AFTER INSERT OR UPDATE ON outbox_effects INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION note()";
    database.db.execute_unprepared(watch).await.unwrap();
    for (setting, expected) in [("off", "on"), ("remote_apply", "remote_apply")] {
        let set = format!(
            "DELETE FROM commits; DO $$ BEGIN
                EXECUTE format('ALTER DATABASE %I SET synchronous_commit = {setting}', current_database()); END $$"
        );
        database.db.execute_unprepared(&set).await.unwrap();
        let subject = Sql::with_store_on(database, database.connect().await);
        subject.append(&[placed(1)]).await;
        relay(&subject, Provider::with(&[]).router()).drain().await.assert_all_dispatched();
        let durable = database.count(&format!("commits WHERE setting = '{expected}'")).await;
        assert_eq!((durable, database.count("commits").await), (3, 3), "{setting}");
    }
}
