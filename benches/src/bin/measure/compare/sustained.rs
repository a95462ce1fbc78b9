//! This library in the scenarios `sustained` and `light`, with the README's set-up: a default pool, `#[on_save]` and a default relay.

use outbox_benches::peers::{
    BATCH, EFFECTS, KILOBYTE, NOTE, effects,
    sustained::{self, Sustained},
};
use outbox_seaorm::{Batch, RouterBuilder, State, prelude::*};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DbBackend, Set, Statement};
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

mod order {
    #![allow(unreachable_pub)] // SeaORM's macros need public types.
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bench_orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub cents: i64,
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.order-created", version = 1)]
struct OrderCreated {
    number: i64,
    note: String,
}

/// The bytes of padding in an event, which depend on the scenario.
static PADDING: AtomicUsize = AtomicUsize::new(NOTE);

/// Raises the event of a new order. The amount of the order is the number of the event.
#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    if let Change::Inserted(order) = change {
        events.raise(OrderCreated { number: order.cents, note: "x".repeat(PADDING.load(Relaxed)) });
    }
}

pub(crate) async fn save(db: DatabaseConnection, number: u64) {
    let order = order::ActiveModel { cents: Set(number.cast_signed()), ..Default::default() };
    order.insert(&db).await.expect("a save");
}

/// Sends one INSERT for each event, as the handlers of the other libraries do.
async fn insert(db: &impl ConnectionTrait, number: i64) -> Result<(), HandlerError> {
    let backend = db.get_database_backend();
    let sql = if backend == DbBackend::MySql { effects(1).replace("$1", "?") } else { effects(1) };
    db.execute_raw(Statement::from_sql_and_values(backend, sql, [number.into()])).await?;
    Ok(())
}

/// An event counts as handled when all three handlers have written their rows.
async fn write_as_one_of_three(
    db: DatabaseConnection,
    number: i64,
    handler: i64,
) -> Result<(), HandlerError> {
    static WRITTEN: Mutex<BTreeMap<i64, u8>> = Mutex::new(BTreeMap::new());
    insert(&db, number * 3 + handler).await?;
    let mut written = WRITTEN.lock().expect("no panic");
    let handlers = written.entry(number).or_default();
    *handlers |= 1 << handler;
    if handlers.count_ones() == 3 {
        written.remove(&number);
        sustained::handled(number.cast_unsigned());
    }
    Ok(())
}

fn with_three_writers(router: RouterBuilder) -> RouterBuilder {
    (0..3).fold(router, |router, handler| {
        router.on(
            &format!("bench.write-{handler}"),
            move |event: OrderCreated, State(db): State<DatabaseConnection>| {
                write_as_one_of_three(db, event.number, handler)
            },
        )
    })
}

/// Adds two handlers that wait for other systems, for 2 and for 150 ms. The rate and the latency don't include them.
fn with_other_systems(router: RouterBuilder) -> RouterBuilder {
    [("quick.call", 2), ("slow.call", 150)].into_iter().fold(router, |router, (id, millis)| {
        let call = move |_: OrderCreated| async move {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            Ok::<_, HandlerError>(())
        };
        router.on(id, call).without_slot(id)
    })
}

async fn write(db: &impl ConnectionTrait, number: i64) -> Result<(), HandlerError> {
    insert(db, number).await?;
    sustained::handled(number.cast_unsigned());
    Ok(())
}

async fn write_batch(batch: Batch<OrderCreated>, tx: Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    for event in batch.events() {
        write(tx, event.number).await?;
    }
    Ok(())
}

pub(crate) async fn run(url: &str, size: Sustained, subject: &str) {
    const ID: &str = "bench.write";
    PADDING.store(KILOBYTE, Relaxed);
    let db = Database::connect(url).await.expect("a database");
    let is_mysql = db.get_database_backend() == DbBackend::MySql;
    db.execute_unprepared(&EFFECTS.replace("bigserial", if is_mysql { "serial" } else { "bigserial" }))
        .await
        .expect("a table");
    let add_handler = |router: RouterBuilder| match subject {
        "batches" => router.on_batch(ID, BATCH as usize, write_batch),
        "three-independent" => with_three_writers(router),
        "five-independent" => with_other_systems(with_three_writers(router)),
        "pool" | "independent-pool" => router
            .on(ID, async |event: OrderCreated, State(db): State<DatabaseConnection>| {
                write(&db, event.number).await
            }),
        _ => router.on(ID, async |event: OrderCreated, tx: Tx| write(tx.begin().await?, event.number).await),
    };
    let configure = |router| {
        let router = add_handler(router);
        if subject.contains("independent") { router.independent("*") } else { router }
    };
    let relay = outbox_seaorm::start_with(&db, configure).await.expect("a relay");
    sustained::run(size, move |number| save(db.clone(), number)).await;
    relay.shutdown().await.expect("a graceful stop");
}
