use outbox_seaorm::{Aggregate, EventBuffer, OutboxTransaction, SaveError, without_events};
use outbox_tests::{
    database::TestDatabase,
    entities::{FullOrder, Order, Ticket, lines, orders, tickets},
    for_each_database,
};
use sea_orm::{ConnectionTrait, DatabaseExecutor, EntityTrait, IntoActiveModel, Set, TransactionTrait};

for_each_database! {
    a_retry_after_a_rollback_is_refused,
    a_retry_of_an_insert_is_refused_unless_it_inserts,
    a_retry_of_changed_children_is_refused,
    a_retry_of_a_move_to_another_parent_is_refused,
    an_import_without_the_outbox_can_not_confirm_its_children,
    a_version_that_another_save_has_taken_hides_no_rollback,
    later_saves_succeed_while_the_row_has_the_change,
    later_saves_succeed_after_a_commit_of_children,
    a_trigger_that_changes_a_written_column_is_no_sign_of_a_rollback on [sqlite], // The others have BEFORE triggers for that.
    a_save_on_the_pool_of_an_executor_is_known_to_be_committed,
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
    for case in ["unchanged", "changed root", "event", "suppressed", "savepoint"] {
        let mut order = FullOrder::place(case, 1);
        order.save(db).await.unwrap();
        let tx = db.begin().await.unwrap();
        order.lines.push(lines::ActiveModel::builder().set_sku("first"));
        order.save(&tx).await.unwrap();
        let nested = tx.begin().await.unwrap();
        order.lines.push(lines::ActiveModel::builder().set_sku("second"));
        let save = order.save(&nested);
        if case == "suppressed" { without_events(save).await } else { save.await }.unwrap();
        nested.rollback().await.unwrap();
        if case == "savepoint" { tx.commit().await } else { tx.rollback().await }.unwrap();
        match case {
            "unchanged" => {}
            "event" => order.add_line(1),
            _ => order.status = Set("new".into()),
        }
        assert_unknown(order.save(db).await, case);
    }
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "order-line")]
struct Line {
    #[aggregate(root)]
    root: lines::ActiveModelEx,
    #[aggregate(events)]
    events: EventBuffer<lines::ModelEx>,
}

/// No model has a changed value before such a save, because SeaORM sets the foreign key during it.
async fn a_retry_of_a_move_to_another_parent_is_refused(database: &TestDatabase) {
    let db = &database.db;
    for case in ["child", "committed child", "parent", "committed parent"] {
        let old = FullOrder::place(&format!("before {case}"), 1).save(db).await.unwrap();
        let mut order = FullOrder::place(case, 0);
        let new = order.save(db).await.unwrap();
        let mut line = Line::new(old.lines[0].clone().into_active_model());
        let tx = db.begin().await.unwrap();
        if case.ends_with("child") {
            order.lines.push(line.root.clone());
            order.save(&tx).await.unwrap();
        } else {
            line.root = line.root.clone().set_order(new.clone().into_active_model());
            line.save(&tx).await.unwrap();
        }
        let is_committed = case.starts_with("committed");
        if is_committed { tx.commit().await } else { tx.rollback().await }.unwrap();
        let retry = if case.ends_with("child") {
            order.save(db).await.map(drop)
        } else {
            line.save(db).await.map(drop)
        };
        let moved = database.count(&format!("order_lines WHERE order_id = {}", new.id)).await;
        assert_eq!(moved, i64::from(is_committed), "{case}");
        if is_committed { retry.expect(case) } else { assert_unknown(retry, case) }
    }
}

async fn an_import_without_the_outbox_can_not_confirm_its_children(database: &TestDatabase) {
    let db = &database.db;
    let mut order = FullOrder::place("A-1", 1);
    order.save(db).await.unwrap();
    db.execute_unprepared("DROP TABLE outbox_keys").await.unwrap();
    let tx = db.begin().await.unwrap();
    order.lines.push(lines::ActiveModel::builder().set_sku("imported"));
    without_events(order.save(&tx)).await.unwrap();
    assert_unknown(without_events(order.save(&tx)).await, "without a mark");
    tx.commit().await.unwrap();
    assert_eq!(database.count("order_lines").await, 2);
}

async fn later_saves_succeed_after_a_commit_of_children(database: &TestDatabase) {
    let db = &database.db;
    let mut order = FullOrder::place("A-1", 1);
    order.save(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    order.lines.push(lines::ActiveModel::builder().set_sku("first"));
    without_events(order.save(&tx)).await.unwrap();
    order.save(&tx).await.unwrap();
    order.lines.push(lines::ActiveModel::builder().set_sku("second"));
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    order.save(db).await.unwrap();
    assert_eq!(order.lines.as_slice().len(), 3);

    // These connections know their outcome, and need no mark.
    let marks = database.count("outbox_keys").await;
    order.lines.push(lines::ActiveModel::builder().set_sku("on the pool"));
    order.save(db).await.unwrap();
    let tx = OutboxTransaction::begin(db).await.unwrap();
    order.lines.push(lines::ActiveModel::builder().set_sku("observed"));
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    // Nor do children that stay as they are.
    let tx = db.begin().await.unwrap();
    order.status = Set("new".into());
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(database.count("outbox_keys").await, marks);
}

async fn a_trigger_that_changes_a_written_column_is_no_sign_of_a_rollback(database: &TestDatabase) {
    let db = &database.db;
    let trigger =
        "CREATE TRIGGER shout AFTER UPDATE ON orders BEGIN UPDATE orders SET status = upper(status); END";
    db.execute_unprepared(trigger).await.unwrap();
    let mut order = Order::from(Order::place("A-1").save(db).await.unwrap());
    order.status = Set("new".into());
    let tx = db.begin().await.unwrap();
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    order.ship("DHL");
    order.save(db).await.unwrap();
}

async fn a_save_on_the_pool_of_an_executor_is_known_to_be_committed(database: &TestDatabase) {
    let db = &database.db;
    let mut order = Order::from(Order::place("A-1").save(db).await.unwrap());
    order.status = Set("mine".into());
    order.save(&DatabaseExecutor::from(db)).await.unwrap();
    db.execute_unprepared("UPDATE orders SET status = 'theirs'").await.unwrap();
    order.ship("DHL");
    order.save(db).await.unwrap();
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
