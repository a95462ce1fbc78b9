use super::{Changed, create_tables, events, invoice, ticket};
use outbox_seaorm::{
    MessageId, Outbox, Raise, WithEvents, append, hooks, saving::append_for, without_events,
};
use outbox_tests::{
    database::TestDatabase,
    entities::Order,
    events::{NoteTaken, OrderNumbered},
    for_each_database,
};
use sea_orm::TransactionTrait;

for_each_database!(an_import_stores_no_event_and_the_code_beside_it_does);

async fn an_import_stores_no_event_and_the_code_beside_it_does(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    let mut order = Order::place("a");
    let import = async {
        ticket("a").insert(db).await.unwrap();
        ticket::Entity::insert_with_events([ticket("b"), ticket("c")]).exec(db).await.unwrap();
        invoice(1, "new").into_ex().insert(db).await.unwrap();
        let tx = db.begin().await.unwrap();
        let model = ticket("d").raising(Changed("raised".into())).insert(&tx).await.unwrap();
        append_for(&tx, &model, Changed("appended".into())).await.unwrap();
        append(&tx, NoteTaken { text: "a".into() }).await.unwrap();
        Outbox::new().append_once(&tx, MessageId::new(), NoteTaken { text: "b".into() }).await.unwrap();
        hooks::raise(&tx, "ticket", 1, Changed("of a hook".into())).await.unwrap();
        order.save(&tx).await.unwrap();
        tx.commit().await.unwrap();
    };
    let ((), beside) = tokio::join!(Box::pin(without_events(import)), invoice(2, "new").insert(db));
    beside.unwrap();
    // Its last save isn't taken for one that was rolled back.
    order.raise(OrderNumbered { number: 1 });
    order.save(db).await.unwrap();
    assert_eq!((database.count("desk_tickets").await, database.count("invoices").await), (4, 2));
    assert_eq!(events(database).await, ["invoice/2 +new", "order/1 {\"number\":1}"]);
}
