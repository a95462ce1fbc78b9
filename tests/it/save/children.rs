use outbox_tests::{
    database::{Backend, TestDatabase},
    entities::{Order, Ticket},
};
use sea_orm::{ConnectionTrait, TransactionTrait};

/// Otherwise two requests that each add a child and then save the parent would deadlock.
#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_save_does_not_wait_for_new_children_of_its_root_on_postgres() {
    let database = TestDatabase::ready(Backend::Postgres, "new_children").await;
    let db = &database.db;
    let (mut order, mut ticket) = (Order::place("a"), Ticket::open());
    order.save(db).await.unwrap();
    ticket.save(db).await.unwrap();
    db.execute_unprepared("CREATE TABLE children (a int REFERENCES orders, b int REFERENCES tickets)")
        .await
        .unwrap();
    let (other, own) = (db.begin().await.unwrap(), db.begin().await.unwrap());
    for tx in [&other, &own] {
        tx.execute_unprepared("SET LOCAL lock_timeout = '5s'; INSERT INTO children VALUES (1, 1)")
            .await
            .unwrap();
    }
    order.number(1);
    order.save(&own).await.unwrap();
    ticket.move_to("waiting");
    ticket.save(&own).await.unwrap();
    own.commit().await.unwrap();
    other.commit().await.unwrap();
    assert_eq!(database.count("outbox").await, 4);
    database.drop().await;
}
