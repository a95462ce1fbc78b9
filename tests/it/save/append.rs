use outbox_core::{Envelope, EventError, HandlerError, MessageId, Relay, Router, Scheduled, Status};
use outbox_seaorm::{Outbox, SaveError, SeaOrmStore, append};
use outbox_tests::{
    database::{Backend, TestDatabase},
    entities::Order,
    events::{CustomerMoved, OrderNumbered, OrderPlaced, OrderShipped, placed_many},
    for_each_database,
    statements::Statements,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use std::time::Duration;

for_each_database! {
    an_appended_event_is_stored_only_if_its_transaction_commits,
    append_once_stores_a_message_id_once,
    append_once_finds_a_message_that_is_newer_than_its_snapshot on [postgres, mysql],
    concurrent_producers_of_one_message_store_one_row,
    an_event_ordered_by_aggregate_needs_an_aggregate,
    events_can_be_scheduled_but_not_in_order,
    ordering_keys_are_stored_and_locked,
    many_events_are_appended_with_few_statements,
}

const PLACED: OrderPlaced = OrderPlaced { order_id: 1, total_cents: 2 };

async fn an_appended_event_is_stored_only_if_its_transaction_commits(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    append(&tx, PLACED).await.unwrap();
    tx.rollback().await.unwrap();
    assert_eq!(database.count("outbox").await, 0);
    let tx = database.db.begin().await.unwrap();
    let id = append(&tx, PLACED).await.unwrap();
    tx.commit().await.unwrap();
    let subject = Sql::new(database);
    let row = outbox_core::OutboxStore::find(subject.store(), id).await.unwrap().unwrap();
    assert_eq!(
        (row.status, row.envelope.aggregate_type, row.envelope.ordering_key),
        (Status::Pending, None, None)
    );
}

async fn append_once_stores_a_message_id_once(database: &TestDatabase) {
    let id = MessageId::new();
    let tx = database.db.begin().await.unwrap();
    let first = Outbox::default().append_once(&tx, id, PLACED).await.unwrap();
    let second = Outbox::default().append_once(&tx, id, PLACED).await.unwrap();
    assert_eq!((first.is_new, second.is_new, first.row_id), (true, false, second.row_id));
    // The transaction is still usable after the duplicate.
    append(&tx, PLACED).await.unwrap();
    tx.commit().await.unwrap();
    let tx = database.db.begin().await.unwrap();
    let third = Outbox::default().append_once(&tx, id, PLACED).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((third.is_new, third.row_id, database.count("outbox").await), (false, first.row_id, 2));
}

async fn append_once_finds_a_message_that_is_newer_than_its_snapshot(database: &TestDatabase) {
    let id = MessageId::new();
    let tx = database.db.begin().await.unwrap();
    // On MySQL, the first query fixes what the transaction sees.
    tx.execute_unprepared("SELECT COUNT(*) FROM outbox").await.unwrap();
    let other = database.db.begin().await.unwrap();
    let first = Outbox::default().append_once(&other, id, PLACED).await.unwrap();
    other.commit().await.unwrap();
    let second = Outbox::default().append_once(&tx, id, PLACED).await.unwrap();
    assert_eq!((second.is_new, second.row_id), (false, first.row_id));
}

async fn concurrent_producers_of_one_message_store_one_row(database: &TestDatabase) {
    let id = MessageId::new();
    let mut producers = tokio::task::JoinSet::new();
    for _ in 0..6 {
        let db = database.db.clone();
        producers.spawn(async move {
            let tx = outbox_tests::database::begin_immediate(&db).await;
            let appended = Outbox::default().append_once(&tx, id, PLACED).await.unwrap();
            tx.commit().await.unwrap();
            appended
        });
    }
    let appended = producers.join_all().await;
    assert_eq!(appended.iter().filter(|appended| appended.is_new).count(), 1);
    assert!(appended.iter().all(|other| other.row_id == appended[0].row_id));
    assert_eq!(database.count("outbox").await, 1);
}

async fn an_event_ordered_by_aggregate_needs_an_aggregate(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    let alone = Envelope::new(&OrderNumbered { number: 1 }).unwrap();
    let error = Outbox::default().append_envelopes(&tx, &[alone]).await.unwrap_err();
    assert!(matches!(&error, SaveError::Event(EventError::NeedsAggregate { .. })), "{error}");
    tx.commit().await.unwrap();
    assert_eq!(database.count("outbox").await, 0);
}

async fn events_can_be_scheduled_but_not_in_order(database: &TestDatabase) {
    let (later, hour) = (chrono::Utc::now() + chrono::TimeDelta::days(7), Duration::from_hours(1));
    let mut order = Order::place("A-1");
    order.raise(Scheduled::at(later, PLACED));
    order.raise_with(move |saved| Scheduled::at(later, OrderPlaced { order_id: saved.id, total_cents: 2 }));
    order.save(&database.db).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    append(&tx, Scheduled::after(hour, PLACED)).await.unwrap();
    let ordered = Envelope::new(&Scheduled::at(later, PLACED)).unwrap().with_ordering_key("a key");
    let error = Outbox::default().append_envelopes(&tx, &[ordered]).await.unwrap_err();
    assert!(matches!(&error, SaveError::Event(EventError::ScheduledInOrder { .. })), "{error}");
    tx.commit().await.unwrap();
    let rows = Sql::new(database).rows().await;
    let delays = rows.iter().map(|row| (row.available_at - row.created_at).num_minutes());
    assert_eq!(delays.collect::<Vec<_>>(), [0, 7 * 24 * 60 - 1, 7 * 24 * 60 - 1, 60]);
}

async fn ordering_keys_are_stored_and_locked(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    let outbox = Outbox::default();
    let ids = [
        outbox.append(&tx, CustomerMoved { customer_id: 7 }).await.unwrap(),
        outbox.append_ordered(&tx, "a key", OrderNumbered { number: 1 }).await.unwrap(),
        outbox.append_ordered(&tx, "a key", PLACED).await.unwrap(),
    ];
    tx.commit().await.unwrap();
    let subject = Sql::new(database);
    let mut keys = Vec::new();
    for id in ids {
        let row = outbox_core::OutboxStore::find(subject.store(), id).await.unwrap().unwrap();
        keys.push(row.envelope.ordering_key.unwrap());
    }
    assert_eq!(keys, ["customer_id=7", "=a key", "=a key"]);
    assert_eq!(database.count("outbox_keys").await, 2);
    assert_eq!(database.count("outbox WHERE ordered = 1").await, 3);
}

async fn many_events_are_appended_with_few_statements(database: &TestDatabase) {
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let tx = db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, &placed_many(2000)).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((statements.take().len(), database.count("outbox").await), (9, 2000));
}

#[tokio::test]
async fn an_event_can_be_stored_with_the_sql_of_the_docs() {
    let path = concat!(module_path!(), "::sql_of_the_docs");
    let database = TestDatabase::ready(Backend::Postgres, path).await;
    let (_, rest) = include_str!("../../../docs/transactions.md").split_once("```sql\n").unwrap();
    let (sql, _) = rest.split_once("```").unwrap();
    database.db.execute_unprepared(sql).await.unwrap();
    let handle = |event: OrderShipped| async move {
        assert_eq!(event.carrier, "DHL");
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.handle", handle).build().unwrap();
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router);
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
    database.drop().await;
}
