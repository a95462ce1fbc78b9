use outbox_core::{Envelope, EventBuffer, Scheduled};
use outbox_seaorm::{
    Aggregate, OutboxEntity, Raise,
    saving::{append_for, save_all},
};
use outbox_tests::{
    database::TestDatabase,
    entities::Order,
    events::{OrderNumbered, OrderPlaced},
    for_each_database,
    receiving::Service,
    subject::{Sql, Subject},
};
use sea_orm::{ActiveModelBehavior, ConnectionTrait, IntoActiveModel, Schema, Set, TransactionTrait};
use std::time::Duration;

pub(super) mod accounts {
    #![allow(unreachable_pub)]
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "accounts")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub cents: i32,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}
}

impl ActiveModelBehavior for accounts::ActiveModel {}

impl OutboxEntity for accounts::Entity {
    const NAME: &str = "account";
    const NUMBERED: bool = true;
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "account", numbered)]
struct Account {
    #[aggregate(root)]
    root: accounts::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<accounts::Model>,
}

impl Account {
    fn with(root: accounts::ActiveModel, events: u32) -> Self {
        let mut account = Self::new(root);
        (0..events).for_each(|number| account.raise(OrderNumbered { number }));
        account
    }
}

/// Creates the table, and an account without events.
pub(super) async fn open(database: &TestDatabase) -> accounts::Model {
    let table = Schema::new(database.db.get_database_backend()).create_table_from_entity(accounts::Entity);
    database.db.execute(&table).await.unwrap();
    Account::with(new(1), 0).save(&database.db).await.unwrap()
}

fn new(id: i32) -> accounts::ActiveModel {
    accounts::ActiveModel { id: Set(id), cents: Set(0) }
}

/// The numbers of an aggregate's events, in the order of their rows; 0 for none.
pub(super) async fn numbers(database: &TestDatabase, kind: &str, id: &str) -> Vec<u64> {
    let events = Sql::new(database).rows().await.into_iter().map(|row| row.envelope);
    let own = events.filter(|event| {
        (event.aggregate_type.as_deref(), event.aggregate_id.as_deref()) == (Some(kind), Some(id))
    });
    own.map(|event| event.headers.get(Envelope::NUMBER_HEADER).map_or(0, |number| number.parse().unwrap()))
        .collect()
}

for_each_database!(each_way_to_raise_an_event_takes_the_next_number, concurrent_saves_leave_no_gap);

async fn each_way_to_raise_an_event_takes_the_next_number(database: &TestDatabase) {
    let (db, model) = (&database.db, open(database).await);
    let loaded = || model.clone().into_active_model();
    save_all(db, &mut [Account::with(new(2), 2), Account::with(loaded(), 3)]).await.unwrap();
    let tx = db.begin().await.unwrap();
    Account::with(loaded(), 2).save(&tx).await.unwrap();
    tx.rollback().await.unwrap();
    loaded().raising(OrderNumbered { number: 4 }).update(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    append_for(
        &tx,
        &model,
        Scheduled::after(Duration::from_hours(1), OrderPlaced { order_id: 1, total_cents: 1 }),
    )
    .await
    .unwrap();
    append_for(&tx, &model, OrderNumbered { number: 5 }).await.unwrap();
    tx.commit().await.unwrap();
    Account::with(loaded(), 1).delete(db).await.unwrap();
    Account::with(new(1), 1).save(db).await.unwrap();
    Order::place("plain").save(db).await.unwrap();
    assert_eq!(numbers(database, "account", "1").await, [1, 2, 3, 4, 0, 5, 6, 7]);
    assert_eq!(
        (numbers(database, "account", "2").await, numbers(database, "order", "1").await),
        (vec![1, 2], vec![0])
    );

    let (second, service) = (Sql::new(database).rows().await.remove(1).envelope, Service::default());
    let broker = outbox_core::testing::MemoryBroker::default();
    outbox_tests::receiving::publish(
        outbox_tests::receiving::publication(broker.clone(), "orders"),
        &[second],
    )
    .await;
    service.run_until(broker.subscribe("mailer", "orders"), 1).await;
    assert_eq!(service.context(1).event_number(), Some(2));
}

async fn concurrent_saves_leave_no_gap(database: &TestDatabase) {
    let model = open(database).await;
    let save = |cents| {
        let (db, mut root) = (database.db.clone(), model.clone().into_active_model());
        if cents % 2 == 0 {
            root.cents = Set(cents);
        }
        tokio::spawn(async move { Account::with(root, 2).save(&db).await.unwrap() })
    };
    for saved in (1..=20).map(save).collect::<Vec<_>>() {
        saved.await.unwrap();
    }
    assert_eq!(numbers(database, "account", "1").await, (1..=40).collect::<Vec<_>>());
}
