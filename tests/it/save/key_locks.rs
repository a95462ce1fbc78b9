use outbox_seaorm::{Envelope, Outbox, OutboxOperator, hooks};
use outbox_tests::{
    database::{Backend, TestDatabase, begin_immediate},
    entities::{FullOrder, Order, orders},
    events::{CustomerMoved, OrderNumbered},
    for_each_database,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, EntityTrait, Set, TransactionTrait};

for_each_database! {
    ordered_events_of_an_unchanged_root_are_written_in_commit_order,
    ordered_events_with_a_changed_child_are_written_in_commit_order,
    events_with_the_same_field_key_are_written_in_commit_order,
    events_with_the_same_named_key_are_written_in_commit_order,
    appended_events_of_an_aggregate_are_written_in_commit_order,
    events_that_hooks_raise_are_written_in_commit_order,
    an_event_that_is_processed_again_waits_for_its_key,
}

async fn an_event_that_is_processed_again_waits_for_its_key(database: &TestDatabase) {
    let (db, event) = (database.db.clone(), Envelope::new(&CustomerMoved { customer_id: 7 }).unwrap());
    let subject = Sql::new(database);
    let id = subject.append(&[event]).await[0];
    let finish = "UPDATE outbox SET status = 'dispatched', finished_at = created_at";
    db.execute_unprepared(finish).await.unwrap();
    let tx = db.begin().await.unwrap();
    Outbox::default().append(&tx, CustomerMoved { customer_id: 7 }).await.unwrap();
    let second = async move {
        subject.store().process_again(id, "ann", None).await.unwrap();
    };
    assert_waits(database, second, async || tx.commit().await.unwrap()).await;
    assert_eq!(database.count("outbox WHERE operated_by IS NOT NULL AND id > 2").await, 1);
}

/// The payloads of the stored events, in the order of their rows.
async fn numbers(database: &TestDatabase) -> Vec<String> {
    let payload = match database.backend {
        Backend::Postgres => "CAST(payload AS text)",
        _ => "payload",
    };
    let sql = format!("SELECT {payload} AS payload FROM outbox ORDER BY id");
    let backend = database.db.get_database_backend();
    let rows = database.db.query_all_raw(sea_orm::Statement::from_string(backend, sql)).await.unwrap();
    rows.iter().map(|row| row.try_get("", "payload").unwrap()).collect()
}

fn numbered(numbers: &[u32]) -> Vec<String> {
    numbers.iter().map(|number| format!("{{\"number\":{number}}}")).collect()
}

/// Checks that `second` waits for the open transaction that `finish_first` commits.
pub(super) async fn assert_waits<F>(database: &TestDatabase, second: F, finish_first: impl AsyncFnOnce())
where
    F: Future<Output = ()> + Send + 'static,
{
    if database.backend.has_concurrent_writers() {
        let second = tokio::spawn(second);
        until("the second waits", async || database.waiting_sessions().await > 0).await;
        finish_first().await;
        second.await.unwrap();
    } else {
        // SQLite has one writer at a time, so the second transaction could not begin.
        finish_first().await;
        second.await;
    }
}

async fn load(db: &DatabaseConnection) -> orders::Model {
    orders::Entity::find().one(db).await.unwrap().unwrap()
}

async fn ordered_events_of_an_unchanged_root_are_written_in_commit_order(database: &TestDatabase) {
    let db = database.db.clone();
    Order::place("A-1").save(&db).await.unwrap();
    let mut first = Order::from(load(&db).await);
    // Only its key is known.
    let mut second =
        Order::new(orders::ActiveModel { id: Set(first.id.clone().unwrap()), ..Default::default() });
    let tx = db.begin().await.unwrap();
    first.number(1);
    first.save(&tx).await.unwrap();
    second.number(3);
    let second = async move { drop(second.update(&db).await.unwrap()) };
    assert_waits(database, second, async || {
        first.number(2);
        first.save(&tx).await.unwrap();
        tx.commit().await.unwrap();
    })
    .await;
    assert_eq!(numbers(database).await[1..], numbered(&[1, 2, 3]));
}

async fn ordered_events_with_a_changed_child_are_written_in_commit_order(database: &TestDatabase) {
    let db = database.db.clone();
    FullOrder::place("A-1", 1).save(&db).await.unwrap();
    let full = async || orders::Entity::load().one(&database.db).await.unwrap().unwrap();
    let (mut first, mut second) = (FullOrder::from(full().await), FullOrder::from(full().await));
    let tx = db.begin().await.unwrap();
    first.add_line(1);
    first.save(&tx).await.unwrap();
    second.add_line(3);
    let second = async move { drop(second.save(&db).await.unwrap()) };
    assert_waits(database, second, async || {
        first.raise(OrderNumbered { number: 2 });
        first.save(&tx).await.unwrap();
        tx.commit().await.unwrap();
    })
    .await;
    assert_eq!(numbers(database).await[1..], numbered(&[1, 2, 3]));
}

async fn events_with_the_same_field_key_are_written_in_commit_order(database: &TestDatabase) {
    let db = database.db.clone();
    let event = |customer_id| CustomerMoved { customer_id };
    let tx = db.begin().await.unwrap();
    let first = Outbox::default().append(&tx, event(7)).await.unwrap();
    let second = async move {
        let tx = begin_immediate(&db).await;
        Outbox::default().append(&tx, event(7)).await.unwrap();
        tx.commit().await.unwrap();
    };
    assert_waits(database, second, async || tx.commit().await.unwrap()).await;
    let earlier = database.db.query_one_raw(sea_orm::Statement::from_string(
        database.db.get_database_backend(),
        "SELECT message_id FROM outbox ORDER BY id LIMIT 1",
    ));
    let earlier: sea_orm::prelude::Uuid = earlier.await.unwrap().unwrap().try_get("", "message_id").unwrap();
    assert_eq!((earlier, database.count("outbox").await), (first.as_uuid(), 2));
}

/// A way to store an ordered event without an aggregate.
#[derive(Clone, Copy)]
enum Way {
    NamedKey,
    OfAggregate,
    Hook,
}

impl Way {
    async fn store(self, tx: &DatabaseTransaction, number: u32) {
        let event = OrderNumbered { number };
        match self {
            Self::NamedKey => drop(Outbox::default().append_ordered(tx, "a", event).await.unwrap()),
            Self::OfAggregate => {
                let envelope = Envelope::new(&event).unwrap().with_aggregate("order", "7");
                Outbox::default().append_envelopes(tx, &[envelope]).await.unwrap();
            }
            Self::Hook => drop(hooks::raise(tx, "order", 7, event).await.unwrap()),
        }
    }
}

/// Stores events in one transaction while another one wants to store an event of the same key.
async fn assert_commit_order(database: &TestDatabase, way: Way) {
    let db = database.db.clone();
    let tx = db.begin().await.unwrap();
    way.store(&tx, 1).await;
    let second = async move {
        let tx = begin_immediate(&db).await;
        way.store(&tx, 3).await;
        tx.commit().await.unwrap();
    };
    assert_waits(database, second, async || {
        way.store(&tx, 2).await;
        tx.commit().await.unwrap();
    })
    .await;
    assert_eq!(numbers(database).await, numbered(&[1, 2, 3]));
}

async fn events_with_the_same_named_key_are_written_in_commit_order(database: &TestDatabase) {
    assert_commit_order(database, Way::NamedKey).await;
}

async fn appended_events_of_an_aggregate_are_written_in_commit_order(database: &TestDatabase) {
    assert_commit_order(database, Way::OfAggregate).await;
}

async fn events_that_hooks_raise_are_written_in_commit_order(database: &TestDatabase) {
    assert_commit_order(database, Way::Hook).await;
}
