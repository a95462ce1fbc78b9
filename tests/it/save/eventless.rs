use outbox_seaorm::{SaveError, without_events};
use outbox_tests::{
    database::TestDatabase,
    entities::{FullOrder, Order, Ticket, lines, orders, tickets},
    for_each_database,
};
use sea_orm::{ConnectionTrait, DatabaseExecutor, EntityTrait, Set, TransactionTrait};

for_each_database! {
    a_retry_after_a_rollback_is_refused,
    a_retry_of_an_insert_is_refused_unless_it_inserts,
    a_retry_of_changed_children_is_refused,
    a_version_that_another_save_has_taken_hides_no_rollback,
    later_saves_succeed_while_the_row_has_the_change,
}

#[track_caller]
fn assert_unknown<T: std::fmt::Debug>(saved: Result<T, SaveError>, case: &str) {
    let error = saved.expect_err(case);
    assert!(matches!(error, SaveError::LastSaveUnknown { .. }), "{case}: {error}");
}

async fn a_retry_after_a_rollback_is_refused(database: &TestDatabase) {
    let db = &database.db;
    for case in ["alone", "executor", "suppressed", "saved twice", "after a commit", "changed again"] {
        let mut order = Order::place(case);
        order.save(db).await.unwrap();
        if case == "after a commit" {
            let tx = db.begin().await.unwrap();
            order.number(1);
            order.save(&tx).await.unwrap();
            tx.commit().await.unwrap();
        }
        order.status = Set("new".into());
        let tx = db.begin().await.unwrap();
        match case {
            "executor" => order.save(&DatabaseExecutor::from(&tx)).await,
            "suppressed" => {
                order.number(1);
                without_events(order.save(&tx)).await
            }
            _ => order.save(&tx).await,
        }
        .unwrap();
        if case == "saved twice" {
            order.save(&tx).await.unwrap();
        }
        tx.rollback().await.unwrap();
        if case == "changed again" {
            order.number(2);
        }
        assert_unknown(order.save(db).await, case);
        let tx = db.begin().await.unwrap();
        assert_unknown(order.save(&tx).await, case);
        tx.commit().await.unwrap();
    }
    assert_eq!(database.count("orders WHERE status = 'placed'").await, 6);
}

async fn a_retry_of_an_insert_is_refused_unless_it_inserts(database: &TestDatabase) {
    let db = &database.db;
    let (mut order, mut full) = (Order::place("plain"), FullOrder::place("full", 1));
    order.discard_events();
    full.discard_events();
    let tx = db.begin().await.unwrap();
    order.save(&tx).await.unwrap();
    full.save(&tx).await.unwrap();
    tx.rollback().await.unwrap();
    assert_unknown(order.save(db).await, "save");
    assert_unknown(full.save(db).await, "save with children");
    assert_unknown(full.insert(db).await, "insert with children");
    order.insert(db).await.unwrap();
    assert_eq!(database.count("orders").await, 1);
}

async fn a_retry_of_changed_children_is_refused(database: &TestDatabase) {
    let db = &database.db;
    let mut order = FullOrder::place("A-1", 1);
    order.save(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    for sku in ["first", "second"] {
        order.lines.push(lines::ActiveModel::builder().set_sku(sku));
        order.save(&tx).await.unwrap();
    }
    tx.rollback().await.unwrap();
    assert_unknown(order.save(db).await, "children");
}

async fn a_version_that_another_save_has_taken_hides_no_rollback(database: &TestDatabase) {
    let db = &database.db;
    let mut ticket = Ticket::open();
    ticket.save(db).await.unwrap();
    ticket.state = Set("mine".into());
    let tx = db.begin().await.unwrap();
    ticket.save(&tx).await.unwrap();
    tx.rollback().await.unwrap();
    assert!(matches!(ticket.save(db).await, Err(SaveError::Stale { .. })));
    let mut other = Ticket::from(tickets::Entity::find().one(db).await.unwrap().unwrap());
    other.move_to("theirs");
    other.save(db).await.unwrap();
    assert_unknown(ticket.save(db).await, "the same version");
}

async fn later_saves_succeed_while_the_row_has_the_change(database: &TestDatabase) {
    let db = &database.db;
    let mut full = FullOrder::place("full", 1);
    full.discard_events();
    let mut order = Order::from(Order::place("A-1").save(db).await.unwrap());
    let tx = db.begin().await.unwrap();
    for status in ["first", "second"] {
        order.status = Set(status.into());
        order.save(&tx).await.unwrap();
        full.save(&tx).await.unwrap();
    }
    tx.commit().await.unwrap();
    full.save(db).await.unwrap();
    // A change of another column is no sign of a rollback.
    db.execute_unprepared("UPDATE orders SET code = 'A-2' WHERE code = 'A-1'").await.unwrap();
    order.ship("DHL");
    order.save(db).await.unwrap();
    let stored = orders::Entity::find_by_code("A-2").one(db).await.unwrap().unwrap();
    assert_eq!(stored.status, "shipped");
}
