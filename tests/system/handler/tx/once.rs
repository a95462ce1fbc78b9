use super::*;
use outbox_core::{Call, FromMessage, MessageContext, OutboxStore, State, Status};
use outbox_seaorm::{TableNames, append};
use outbox_tests::{
    conformance::When,
    database::{Backend, connect, count as count_rows},
    entities::Order,
    events::{OrderShipped, placed_many},
    for_each_database,
    interposed::Interposed,
    running::Running,
    statements::Statements,
    wait::until,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

for_each_database! {
    effect_and_progress_are_committed_together,
    each_handler_of_an_event_has_its_own_transaction,
    a_finished_handler_does_not_run_again_after_a_crash,
    an_unused_transaction_sends_no_statement,
    all_extractors_of_a_call_share_the_transaction,
    saves_and_events_in_a_handler_share_its_transaction,
    custom_table_names_are_used,
    a_relay_does_not_start_with_a_handler_pool_on_another_database,
    more_handlers_than_connections_all_succeed,
    handlers_leave_connections_of_a_shared_pool_to_others,
}

async fn effect_and_progress_are_committed_together(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let id = order.message_id;
    let look = move |event: OrderPlaced, tx: Tx, State(store): State<SeaOrmStore>| async move {
        effect(tx.begin().await?, &event, "look").await?;
        let row = store.find(id).await?.unwrap();
        assert!(row.progress.is_empty(), "the progress is not committed yet");
        Fine::Ok(())
    };
    // The mark fails, so only the handler's own commit stores its progress.
    let store = SeaOrmStore::new(database.db.clone());
    let refused = Interposed::new(store.clone(), |asked| {
        (asked.name() == "mark").then_some(outbox_core::StoreErrorKind::Unavailable)
    });
    let router = effects.router().state(store).on("tests.effect", look).build().unwrap();
    assert!(Relay::new(refused, router).pass().await.is_err());
    let row = effects.row(&order).await;
    assert_eq!((row.status, effects.count().await), (Status::Claimed, 1));
    assert_eq!(row.progress.keys().collect::<Vec<_>>(), ["tests.effect"]);
}

async fn each_handler_of_an_event_has_its_own_transaction(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let fails_once = |event: OrderPlaced, tx: Tx, cx: MessageContext| async move {
        effect(tx.begin().await?, &event, "second").await?;
        if cx.attempt() == 1 { Err(HandlerError::transient("once")) } else { Ok(()) }
    };
    let router = effects.router().on("tests.first", count).on("tests.second", fails_once);
    let relay = effects.relay_of(router.on("tests.third", count));
    let first = relay.pass().await.unwrap();
    assert_eq!((first.retried, effects.count().await), (1, 2), "a failed handler doesn't undo the others");
    let row = effects.row(&order).await;
    assert_eq!(row.progress.keys().collect::<Vec<_>>(), ["tests.first", "tests.third"]);
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
    assert_eq!(database.count("effects WHERE handler = 'second'").await, 1);
    assert_eq!(effects.count().await, 3);
}

/// Simulates a crash between the handler's commit and its mark.
async fn a_finished_handler_does_not_run_again_after_a_crash(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let store = SeaOrmStore::new(database.db.clone());
    let refused = Interposed::new(store, |asked| {
        (asked.name() == "mark").then_some(outbox_core::StoreErrorKind::Unavailable)
    });
    let router = effects.router().on("tests.effect", count).build().unwrap();
    assert!(Relay::new(refused, router).with_config(impatient()).pass().await.is_err());
    let relay =
        effects.relay(|_: OrderPlaced, _: Tx| async { Fine::Err(HandlerError::terminal("it ran again")) });
    let later = chrono::Utc::now() + Duration::from_mins(1);
    let report = relay.pass().when(later).await.unwrap();
    assert_eq!((report.recovered, report.dispatched), (1, 1));
    assert_eq!((effects.row(&order).await.status, effects.count().await), (Status::Dispatched, 1));
}

async fn an_unused_transaction_sends_no_statement(database: &TestDatabase) {
    let (mut effects, order) = Effects::of_one(database).await;
    let sent = Statements::listen(&mut effects.pool);
    let report = effects.pass(|_: OrderPlaced, _: Tx| async { Fine::Ok(()) }).await;
    assert_eq!((report.dispatched, sent.take().len()), (1, 1), "only the start uses the pool");
    assert!(effects.row(&order).await.progress.is_empty(), "only the mark stores the result");
    effects.subject.append(&[placed(2)]).await;
    assert_eq!(effects.pass(count).await.dispatched, 1);
    // Servers get the progress as text, which SeaORM doesn't record.
    let expected = 1 + usize::from(database.backend != Backend::MySql);
    assert_eq!(
        sent.take().len(),
        expected,
        "the start, and SQLite's progress or PostgreSQL's look for functions"
    );
}

/// A custom extractor that uses the transaction.
struct Journal(Tx);

impl FromMessage for Journal {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        Tx::from_message(call).map(Self)
    }

    fn requires() -> Vec<outbox_core::Requirement> {
        Tx::requires()
    }
}

async fn all_extractors_of_a_call_share_the_transaction(database: &TestDatabase) {
    let (effects, _) = Effects::of_one(database).await;
    let both = |event: OrderPlaced, first: Tx, Journal(second): Journal| async move {
        effect(first.begin().await?, &event, "first").await?;
        effect(second.begin().await?, &event, "second").await?;
        let begun = std::ptr::from_ref(first.begin().await?).addr();
        assert_eq!(begun, std::ptr::from_ref(second.begin().await?).addr());
        if event.total_cents == 100 { Err(HandlerError::transient("undo both")) } else { Ok(()) }
    };
    assert_eq!(effects.pass(both).await.retried, 1);
    assert_eq!(effects.count().await, 0);
    let again = move |event: OrderPlaced, first: Tx, second: Journal| {
        both(OrderPlaced { total_cents: 1, ..event }, first, second)
    };
    assert_eq!(effects.pass(again).await.dispatched, 1);
    assert_eq!(effects.count().await, 2);
    let missing = Router::builder().on("tests.journal", |_: OrderPlaced, _: Journal| async { Fine::Ok(()) });
    let error = missing.build().unwrap_err().to_string();
    assert!(
        error.contains("outbox_seaorm::handler_pool::HandlerPool") && error.contains("add `.state"),
        "{error}"
    );
}

async fn saves_and_events_in_a_handler_share_its_transaction(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let save = |_: OrderPlaced, tx: Tx, cx: MessageContext| async move {
        let tx = tx.begin().await?;
        let mut order = Order::place(&format!("attempt {}", cx.attempt()));
        order.raise(OrderShipped { carrier: "raised".into() });
        order.save(tx).await?;
        append(tx, OrderShipped { carrier: "appended".into() }).await?;
        if cx.attempt() == 1 { Err(HandlerError::transient("undo all of it")) } else { Ok(()) }
    };
    let shipped = Arc::new(AtomicBool::new(false));
    let note = shipped.clone();
    let ship = move |_: OrderShipped| {
        note.store(true, SeqCst);
        async { Fine::Ok(()) }
    };
    // Only a commit can wake this relay in time.
    let slow =
        RelayConfig { poll_min: Duration::from_mins(5), poll_max: Duration::from_mins(5), ..impatient() };
    let woken = effects.relay_of(Router::builder().on("tests.ship", ship)).with_config(slow);
    let woken = Running::start(woken);
    assert_eq!(effects.pass(save).await.retried, 1);
    assert_eq!((database.count("orders").await, database.count("outbox").await), (0, 1));
    assert_eq!(effects.pass(save).await.dispatched, 1);
    until("the commit wakes a relay", || async { shipped.load(SeqCst) }).await;
    woken.stop().await;
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 4));
    assert_eq!(database.count("outbox WHERE causation_id IS NOT NULL").await, 3);
    let conversation = format!("outbox WHERE correlation_id = '{}'", order.message_id);
    assert_eq!(database.count(&conversation).await, 3);
}

const SHOP: TableNames = TableNames::new().prefix("shop_");

async fn custom_table_names_are_used(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    SHOP.migrate(&database.db).await.unwrap();
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    SHOP.outbox().append_envelopes(&tx, &[placed(1)]).await.unwrap();
    tx.commit().await.unwrap();
    let relay = |transactions| {
        let router = Router::builder().state(transactions).on("tests.effect", count).build().unwrap();
        Relay::new(SHOP.store(database.db.clone()), router).with_config(impatient())
    };
    // The first tables exist too, and the second ones don't.
    for (tables, name) in [(TableNames::new(), "`outbox`"), (TableNames::new().prefix("no_"), "`no_outbox`")]
    {
        let error = relay(tables.handler_pool(effects.pool.clone())).pass().await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("uses the table {name}, but the relay uses `shop_outbox`")),
            "{error}"
        );
    }
    assert_eq!(database.count("shop_outbox WHERE claims = 0").await, 1);
    let report = relay(SHOP.handler_pool(effects.pool.clone())).pass().await.unwrap();
    assert_eq!((report.dispatched, effects.count().await), (1, 1));
}

async fn a_relay_does_not_start_with_a_handler_pool_on_another_database(database: &TestDatabase) {
    let (effects, _) = Effects::of_one(database).await;
    // Not a copy of the template, which the relay can't tell from this one.
    let other = TestDatabase::empty(database.backend, "another_database").await;
    outbox_seaorm::migrate(&other.db).await.unwrap();
    let router = || Router::builder().state(HandlerPool::new(other.db.clone()));
    let error = effects.relay_of(router().on("tests.effect", count)).pass().await.unwrap_err().to_string();
    assert!(error.contains("uses another database or schema"), "{error}");
    let without_tx = router().on("tests.effect", |_: OrderPlaced| async { Fine::Ok(()) });
    assert_eq!(effects.relay_of(without_tx).pass().await.unwrap().dispatched, 1, "no handler uses the pool");
    other.drop().await;
}

/// On SQLite, concurrent handlers would find the database locked if they didn't wait for each other.
async fn more_handlers_than_connections_all_succeed(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    let orders: Vec<_> = (1..=60).map(placed).collect();
    effects.subject.append(&orders).await;
    let slow = |event: OrderPlaced, tx: Tx| async move {
        let tx = tx.begin().await?;
        effect(tx, &event, "slow").await?;
        tokio::task::yield_now().await;
        Fine::Ok(effect(tx, &event, "again").await?)
    };
    let report = effects.relay(slow).pass().await.unwrap();
    assert_eq!((report.dispatched, report.retried), (60, 0));
    assert_eq!(effects.count().await, 120);
}

async fn handlers_leave_connections_of_a_shared_pool_to_others(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    effects.subject.append(&placed_many(40)).await;
    let shared = connect(&database.url, 4).await;
    let counts = |event: OrderPlaced, tx: Tx, State(db): State<DatabaseConnection>| async move {
        effect(tx.begin().await?, &event, "counts").await?;
        count_rows(&db, "effects").await?;
        Fine::Ok(())
    };
    let router = Router::builder().state(HandlerPool::new(shared.clone())).state(shared.clone());
    let router = router.on("tests.effect", counts).build().unwrap();
    let report = Relay::new(SeaOrmStore::new(shared), router).pass().await.unwrap();
    // Without a free connection, handlers would wait for each other until they time out.
    assert_eq!((report.dispatched, report.retried), (40, 0));
}
