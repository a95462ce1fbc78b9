use super::{Meter, Table};
use outbox_core::spi::LocalCommits;
use outbox_seaorm::{
    OutboxTransaction, Raise, Scheduled, UnitOfWork, WithEvents, append, prelude::*, sqlx_tx,
};
use outbox_tests::{
    database::{Backend, TestDatabase, begin_immediate},
    entities::{Order, orders},
    events::{CustomerMoved, OrderPlaced},
};
use sea_orm::{DatabaseExecutor, IntoActiveModel, NotSet, Set, entity::prelude::*};
use std::{pin::Pin, time::Duration};
use tokio::time::timeout;

/// The time without a wake-up after which none is expected. The longest delay between two is 300 ms.
const QUIET: Duration = Duration::from_millis(600);

const PLACED: OrderPlaced = OrderPlaced { order_id: 1, total_cents: 1 };

mod product {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "products")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        #[sea_orm(unique)]
        pub code: String,
        #[sea_orm(default_value = 0)]
        pub price: i32,
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "costs.product-changed", version = 1)]
struct ProductChanged {}

#[on_save(entity = product, name = "product")]
fn product_events(_: Change<'_, product::Model>, events: &mut EventBuffer<product::Model>) {
    events.raise(ProductChanged {});
}

fn product(code: impl std::fmt::Display, price: i32) -> product::ActiveModel {
    product::ActiveModel { code: Set(code.to_string()), price: Set(price), ..Default::default() }
}

fn products(round: i32, price: i32) -> impl Iterator<Item = product::ActiveModel> {
    (0..1_000).map(move |number| product(format!("{round}-{number}"), price))
}

fn order(code: String) -> orders::ActiveModel {
    orders::ActiveModel { code: Set(code), status: Set("placed".into()), ..Default::default() }
}

struct Saves<'a> {
    meter: Meter,
    db: DatabaseConnection,
    table: &'a mut Table,
}

impl Saves<'_> {
    /// Saves twice, with the numbers 1 and 2. The first save only prepares the statements.
    async fn measure<T>(&mut self, label: &str, save: impl AsyncFn(&DatabaseConnection, i32) -> T) {
        let db = self.db.clone();
        self.measure_boxed(label, &|round| {
            let (db, save) = (&db, &save);
            Box::pin(async move { drop(save(db, round).await) })
        })
        .await;
    }

    async fn measure_boxed<'f>(
        &mut self,
        label: &str,
        save: &dyn Fn(i32) -> Pin<Box<dyn Future<Output = ()> + 'f>>,
    ) {
        let mut commits = LocalCommits::subscribe();
        save(1).await;
        // Waits until the connection is back in the pool.
        self.db.ping().await.unwrap();
        let before = self.meter.total();
        save(2).await;
        self.db.ping().await.unwrap();
        self.table.record(label, self.meter.total() - before);
        let mut wakes = "no";
        while timeout(QUIET, commits.next()).await.is_ok() {
            wakes = "yes";
        }
        self.table.record_in(label, "wakes the relay", wakes);
    }
}

pub(super) async fn measure(database: &TestDatabase, table: &mut Table) {
    database.db.get_schema_builder().register(product::Entity).apply(&database.db).await.unwrap();
    let (meter, db) = Meter::connect(database, 1).await;
    let mut saves = Saves { meter, db, table };
    Box::pin(without_due_events(&mut saves)).await;
    Box::pin(on_save_of_one_row(&mut saves)).await;
    Box::pin(on_save_of_many_rows(&mut saves)).await;
    Box::pin(aggregates(&mut saves)).await;
    Box::pin(appends(&mut saves, database.backend)).await;
}

async fn without_due_events(saves: &mut Saves<'_>) {
    saves
        .measure("SeaORM's `insert`, without events", async |db, round| {
            order(format!("plain-{round}")).insert(db).await.unwrap()
        })
        .await;
    saves
        .measure("`append` of a scheduled event, in an `OutboxTransaction`", async |db, _| {
            let tomorrow = Scheduled::after(Duration::from_hours(24), PLACED);
            OutboxTransaction::run(db, async |tx| append(tx, tomorrow).await).await.unwrap()
        })
        .await;
}

async fn on_save_of_one_row(saves: &mut Saves<'_>) {
    let with_id = |id| product::ActiveModel { id: Set(id), price: Set(2), ..Default::default() };
    saves
        .measure("`#[on_save]`: `insert`", async |db, round| product(round, 1).insert(db).await.unwrap())
        .await;
    saves.measure("`#[on_save]`: `update`", async |db, id| with_id(id).update(db).await.unwrap()).await;
    saves.measure("`#[on_save]`: `delete`", async |db, id| with_id(id).delete(db).await.unwrap()).await;
    saves
        .measure("`#[on_save]`: `insert`, in a plain transaction", async |db, round| {
            let tx = begin_immediate(db).await;
            product(round, 1).insert(&tx).await.unwrap();
            tx.commit().await.unwrap();
        })
        .await;
    saves
        .measure("`#[on_save]`: `insert` of an `ActiveModelEx`", async |db, round| {
            product(-round, 1).into_ex().insert(db).await.unwrap()
        })
        .await;
    for (label, price) in [("`on_conflict`, one new row", 1), ("`on_conflict`, one existing row", 2)] {
        let upsert = async |db: &DatabaseConnection, round| {
            let insert = product::Entity::insert_with_events([product(round + 10, price)]);
            insert.on_conflict([product::Column::Code], [product::Column::Price]).exec(db).await.unwrap()
        };
        saves.measure(label, upsert).await;
    }
    saves
        .measure("`on_conflict`, one new row, without a unique index", async |db, round| {
            let insert = product::Entity::insert_with_events([product(round + 20, round + 20)]);
            insert.on_conflict([product::Column::Price], [product::Column::Code]).exec(db).await.unwrap()
        })
        .await;
}

async fn on_save_of_many_rows(saves: &mut Saves<'_>) {
    use product::{Column, Entity};
    let of = |round| Column::Code.starts_with(format!("{round}-"));
    let upsert = async |db: &DatabaseConnection, round, price| {
        let insert = Entity::insert_with_events(products(round, price));
        assert_eq!(insert.on_conflict([Column::Code], [Column::Price]).exec(db).await.unwrap().len(), 1_000);
    };
    saves
        .measure("`insert_with_events`, 1,000 rows", async |db, round| {
            Entity::insert_with_events(products(round, 1)).exec(db).await.unwrap()
        })
        .await;
    saves
        .measure("`update_with_events`, 1,000 rows", async |db, round| {
            let update = Entity::update_with_events().col_expr(Column::Price, Expr::value(2));
            assert_eq!(update.filter(of(round)).exec(db).await.unwrap().len(), 1_000);
        })
        .await;
    saves.measure("`on_conflict`, 1,000 existing rows", async |db, round| upsert(db, round, 3).await).await;
    saves
        .measure("`on_conflict`, 1,000 existing rows, one without its updated column", async |db, round| {
            let mut models: Vec<_> = products(round, 5).collect();
            models[300].price = NotSet;
            Entity::insert_with_events(models)
                .on_conflict([Column::Code], [Column::Price])
                .exec(db)
                .await
                .unwrap()
        })
        .await;
    saves
        .measure("`delete_with_events`, 1,000 rows", async |db, round| {
            assert_eq!(Entity::delete_with_events().filter(of(round)).exec(db).await.unwrap().len(), 1_000);
        })
        .await;
    saves.measure("`on_conflict`, 1,000 new rows", async |db, round| upsert(db, round, 4).await).await;
}

async fn aggregates(saves: &mut Saves<'_>) {
    let placed = |name: &str, round| Order::place(&format!("{name}-{round}"));
    saves.measure("a new aggregate", async |db, round| placed("alone", round).save(db).await.unwrap()).await;
    saves
        .measure("a new aggregate, in a plain transaction", async |db, round| {
            let tx = begin_immediate(db).await;
            placed("joined", round).save(&tx).await.unwrap();
            tx.commit().await.unwrap();
        })
        .await;
    saves
        .measure("a new aggregate, on a `DatabaseExecutor` of the pool", async |db, round| {
            placed("executor", round).save(&DatabaseExecutor::from(db)).await.unwrap()
        })
        .await;
    saves
        .measure("`UnitOfWork` with two new aggregates", async |db, round| {
            let (mut first, mut second) = (placed("first", round), placed("second", round));
            UnitOfWork::new().save(&mut first).save(&mut second).run(db).await.unwrap();
        })
        .await;
    saves
        .measure("`raising(…).insert`, in a plain transaction", async |db, round| {
            let tx = begin_immediate(db).await;
            order(format!("raising-{round}")).into_active_model().raising(PLACED).insert(&tx).await.unwrap();
            tx.commit().await.unwrap();
        })
        .await;
}

async fn appends(saves: &mut Saves<'_>, backend: Backend) {
    saves
        .measure("`append`, in an `OutboxTransaction`", async |db, _| {
            OutboxTransaction::run(db, async |tx| append(tx, PLACED).await).await.unwrap()
        })
        .await;
    saves
        .measure("`append` of an ordered event, in a plain transaction", async |db, _| {
            let tx = begin_immediate(db).await;
            append(&tx, CustomerMoved { customer_id: 1 }).await.unwrap();
            tx.commit().await.unwrap();
        })
        .await;
    macro_rules! on_sqlx {
        ($pool:ident) => {
            saves.measure("`sqlx_tx::append`", async |db, _| {
                let mut tx = db.$pool().begin().await.unwrap();
                sqlx_tx::append(&mut tx, PLACED).await.unwrap();
                tx.commit().await.unwrap();
            })
        };
    }
    match backend {
        Backend::Postgres => on_sqlx!(get_postgres_connection_pool).await,
        Backend::MySql => on_sqlx!(get_mysql_connection_pool).await,
        // SeaORM doesn't see the statements of sqlx.
        Backend::Sqlite => {}
    }
}
