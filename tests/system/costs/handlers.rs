use super::{Meter, Table};
use outbox_core::{Batch, Relay, RelayConfig, Router, RouterBuilder, Step, testing::MemoryBroker};
use outbox_seaorm::{
    HandlerError, HandlerPool, Outbox, OutboxTransaction, Publication, SeaOrmStore, StartOptions, Tx,
};
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::{OrderPlaced, placed},
    running::Running,
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

const ID: &str = "costs.handle";

/// The cost is the lowest figure that this many rounds have. Other rounds also count the relay's periodic work, or the
/// preparation of statements on another connection.
const AGREEING_ROUNDS: usize = 3;
const MAX_ROUNDS: usize = 40;

#[allow(clippy::unused_async)]
async fn accept(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

async fn query<E>(_: E, tx: Tx) -> Result<(), HandlerError> {
    tx.begin().await?.execute_unprepared("SELECT 1").await?;
    Ok(())
}

fn program() -> RelayConfig {
    RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() }
}

type AddHandler = fn(RouterBuilder) -> RouterBuilder;

pub(super) async fn measure(database: &TestDatabase, table: &mut Table) {
    let kinds: [(&str, AddHandler); 8] = [
        ("an event for an ordinary handler", |router| router.on(ID, accept)),
        ("an event for a handler with `Tx`", |router| router.on(ID, query::<OrderPlaced>)),
        ("an event for a handler with `Step`", |router| {
            router.on(ID, async |event, step: Step| step.once(|_| accept(event)).await)
        }),
        ("an event for a publication", |router| {
            router.publish(Publication::new(ID, MemoryBroker::default()).event::<OrderPlaced>())
        }),
        ("an event for an independent handler", |router| router.on(ID, accept).independent(ID)),
        ("an event for three independent handlers", |router| {
            router.on("costs.a", accept).on("costs.b", accept).on("costs.c", accept).independent("*")
        }),
        ("an event for an independent handler with `Tx`", |router| {
            router.on(ID, query::<OrderPlaced>).independent(ID)
        }),
        ("an event for a batch handler with `Tx`", |router| {
            router.on_batch(ID, 100, query::<Batch<OrderPlaced>>)
        }),
    ];
    for (label, add_handler) in kinds {
        Box::pin(lone_event(database, table, label, add_handler)).await;
    }
    for (label, is_batch) in [("each further call with `Tx`", false), ("each further batch with `Tx`", true)]
    {
        table.record(label, Box::pin(further_call(database, is_batch)).await);
    }
    table.record("starting and stopping a relay", Box::pin(start_and_stop(database)).await);
}

async fn forget_relays(database: &TestDatabase) {
    let sql = "DELETE FROM outbox_control WHERE kind NOT IN ('lock', 'version')";
    database.db.execute_unprepared(sql).await.unwrap();
}

async fn append_to_one_key(database: &TestDatabase, events: i32) {
    let events: Vec<_> = (0..events).map(|order| placed(order).with_ordering_key("one")).collect();
    let append = async |tx: &OutboxTransaction| Outbox::new().append_envelopes(tx, &events).await;
    OutboxTransaction::run(&database.db, append).await.unwrap();
}

async fn until_handled(database: &TestDatabase) {
    until("all events are handled", async || {
        database.count("outbox WHERE status <> 'dispatched'").await
            + database.count("outbox_deliveries").await
            == 0
    })
    .await;
}

/// Counts everything from the wake-up for one ordered event until the relay is idle again.
async fn lone_event(database: &TestDatabase, table: &mut Table, label: &str, add_handler: AddHandler) {
    forget_relays(database).await;
    let (meter, db) = Meter::connect(database, 10).await;
    let hour = Duration::from_hours(1);
    let options = StartOptions::new().config(RelayConfig { poll_min: hour, poll_max: hour, ..program() });
    // SeaORM doesn't report the statements of the relay's own pool.
    let options = if database.backend == Backend::Sqlite { options.shared_pool() } else { options };
    let relay = options.router(add_handler).start(&db).await.unwrap();
    let mut rounds = Vec::new();
    while rounds.len() < MAX_ROUNDS
        && !lowest_repeated(&rounds).is_some_and(|figure| table.accepts(label, figure))
    {
        let before = meter.total();
        append_to_one_key(database, 1).await;
        until_handled(database).await;
        let mut after = 0;
        while after != meter.total() {
            after = meter.total();
            tokio::time::sleep(Duration::from_millis(60)).await;
        }
        rounds.push(after - before);
    }
    table.record(label, lowest_repeated(&rounds).unwrap_or_else(|| median(rounds)));
    relay.shutdown().await.unwrap();
    db.close().await.unwrap();
}

fn lowest_repeated(rounds: &[usize]) -> Option<usize> {
    let count = |figure: &usize| rounds.iter().filter(|round| *round == figure).count();
    rounds.iter().copied().filter(|figure| count(figure) >= AGREEING_ROUNDS).min()
}

fn median(mut figures: Vec<usize>) -> usize {
    figures.sort_unstable();
    figures[figures.len() / 2]
}

/// Counts what the handlers' pool sends from one call to the next, during a backlog.
async fn further_call(database: &TestDatabase, is_batch: bool) -> usize {
    forget_relays(database).await;
    append_to_one_key(database, 40).await;
    let (meter, db) = Meter::connect(database, 1).await;
    let totals = Arc::new(Mutex::new(Vec::new()));
    let noted = totals.clone();
    let call = move |tx| {
        noted.lock().unwrap().push(meter.total());
        query((), tx)
    };
    let router = Router::builder().state(HandlerPool::new(db));
    let router = if is_batch {
        router.on_batch(ID, 2, move |_: Batch<OrderPlaced>, tx: Tx| call(tx))
    } else {
        router.on(ID, move |_: OrderPlaced, tx: Tx| call(tx))
    };
    let running = Running::start(Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap()));
    until_handled(database).await;
    running.stop().await;
    median(totals.lock().unwrap().windows(2).map(|pair| pair[1] - pair[0]).collect())
}

/// The stop comes before the first claim. The first start only prepares the statements.
async fn start_and_stop(database: &TestDatabase) -> usize {
    let (meter, db) = Meter::connect(database, 1).await;
    let mut statements = Vec::new();
    for _ in 0..4 {
        forget_relays(database).await;
        let before = meter.total();
        let router = Router::builder().state(HandlerPool::new(db.clone()));
        let router = router.on_batch(ID, 9, query::<Batch<OrderPlaced>>).build().unwrap();
        Relay::new(SeaOrmStore::new(db.clone()), router).with_config(program()).run(async {}).await.unwrap();
        db.ping().await.unwrap();
        statements.push(meter.total() - before);
    }
    assert_eq!(database.count("outbox_control WHERE kind IN ('registry', 'queue')").await, 2);
    statements.into_iter().min().unwrap()
}
