use outbox_core::{Envelope, HandlerError, OutboxStore, Relay, Router, Scheduled};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    running::{Running, fast},
    subject::{Sql, Subject},
    troubles::minutes_from_now,
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

for_each_database!(events_from_a_clock_that_was_ahead_are_delivered_in_order);

async fn events_from_a_clock_that_was_ahead_are_delivered_in_order(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&[placed(1).with_ordering_key("k"), placed(2).with_ordering_key("k"), placed(10)]).await;
    let ahead = minutes_from_now(database, 60);
    let times = format!("UPDATE outbox SET created_at = {ahead}, available_at = {ahead}, turn_at = {ahead}");
    database.db.execute_unprepared(&times).await.unwrap();
    let scheduled = Scheduled::after(Duration::from_hours(1), OrderPlaced { order_id: 20, total_cents: 1 });
    subject.append(&[placed(3).with_ordering_key("k"), Envelope::new(&scheduled).unwrap()]).await;
    let handled = Arc::new(Mutex::new(Vec::new()));
    let log = handled.clone();
    let mail = move |order: OrderPlaced| {
        log.lock().unwrap().push(order.order_id);
        async { Ok::<_, HandlerError>(()) }
    };
    let router = Router::builder().on("mail.send", mail).build().unwrap();
    let running = Running::start(Relay::new(subject.store().clone(), router).with_config(fast()));
    until("they are delivered", async || database.count("outbox WHERE status = 'dispatched'").await >= 4)
        .await;
    running.stop().await;
    assert_eq!(subject.store().correct_due_times().await.unwrap(), 0);
    let mut handled = handled.lock().unwrap().clone();
    handled.retain(|id| *id != 10);
    assert_eq!(handled, [1, 2, 3], "the scheduled event still waits");
}
