//! Each test has a database in memory, and a relay with the options of production.

use crate::{
    database,
    mail::{Mail, Mailer},
    orders, payments, processes,
    provider::{Charge, Provider},
    sales,
    settings::Settings,
    users,
};
use outbox_seaorm::testing::{FaultPoint, Inspect, TestRelay, watch_writes};
use sea_orm::{ConnectionTrait, DbConn, EntityTrait, PaginatorTrait};
use std::{
    sync::mpsc::{Receiver, channel},
    time::Duration,
};

async fn shop() -> (DbConn, TestRelay<impl Inspect>, Receiver<Mail>) {
    shop_with(Provider::default()).await
}

async fn shop_with(provider: Provider) -> (DbConn, TestRelay<impl Inspect>, Receiver<Mail>) {
    let db = database::open(None).await.unwrap();
    let (mailer, mails) = channel();
    let options = processes::options(&Settings::default(), Mailer::Channel(mailer), provider);
    let relay = options.test_relay(&db).await.unwrap();
    (db, relay, mails)
}

#[tokio::test]
async fn a_new_user_gets_a_link_that_works_once() {
    let (db, mut relay, mails) = shop().await;
    users::sign_up(&db, "ann@example.com".to_owned()).await.unwrap();

    relay.drain().await.assert_all_dispatched();

    let mail = mails.try_iter().find(|mail| mail.to == "ann@example.com").unwrap();
    let (_, token) = mail.text.rsplit_once('/').unwrap();
    assert!(users::verify(&db, token).await.unwrap());
    assert!(!users::verify(&db, token).await.unwrap());
}

#[tokio::test]
async fn each_order_is_invoiced_and_counted_once_despite_a_crash() {
    let (db, mut relay, _mails) = shop().await;
    for item in ["book", "pen", "book"] {
        orders::place(&db, vec![item.to_owned()]).await.unwrap();
    }

    relay.crash_at(FaultPoint::AfterHandler);
    let drained = relay.drain().await;

    drained.assert_all_dispatched();
    drained.assert_no_warnings();
    assert_eq!(drained.crashes, 1);
    assert_eq!(orders::invoice::Entity::find().count(&db).await.unwrap(), 3);
    let sales = sales::best_sellers(&db).await.unwrap();
    assert_eq!(
        sales.iter().map(|sales| (&*sales.item, sales.orders)).collect::<Vec<_>>(),
        [("book", 2), ("pen", 1)]
    );
}

#[tokio::test]
async fn each_order_is_charged_and_settled_once_despite_a_crash_a_timeout_and_a_failed_insert() {
    let provider = Provider::default();
    let (db, mut relay, _mails) = shop_with(provider.clone()).await;
    let payments = async || payments::payment::Entity::find().all(&db).await.unwrap();

    // The process dies after the provider has charged.
    orders::place(&db, vec!["book".to_owned()]).await.unwrap();
    relay.crash_at(FaultPoint::AfterCall);
    assert_eq!(relay.drain().await.crashes, 1);

    // The provider charges, and its answer is lost.
    provider.lose_next_answer().await;
    orders::place(&db, vec!["pen".to_owned()]).await.unwrap();
    relay.drain().await.assert_all_dispatched();

    // The provider charges, and the payment can't be stored.
    db.execute_unprepared("ALTER TABLE payments RENAME TO moved").await.unwrap();
    orders::place(&db, vec!["ink".to_owned()]).await.unwrap();
    while provider.charges().await.len() < 3 {
        relay.pass().await;
    }
    db.execute_unprepared("ALTER TABLE moved RENAME TO payments").await.unwrap();
    relay.drain().await.assert_all_dispatched();

    let stored = payments().await.into_iter().map(|payment| Charge::Paid(payment.charge_id.unwrap()));
    let charges = provider.charges().await;
    assert_eq!((charges.len(), charges), (3, stored.collect()));
}

#[tokio::test]
async fn no_request_or_handler_writes_without_events() {
    let (db, mut relay, mails) = shop().await;
    let watch = watch_writes(&db).await.unwrap();

    users::sign_up(&db, "ann@example.com".to_owned()).await.unwrap();
    orders::place(&db, vec!["book".to_owned()]).await.unwrap();
    relay.drain().await.assert_all_dispatched();
    let mail = mails.try_iter().find(|mail| mail.to == "ann@example.com").unwrap();
    assert!(users::verify(&db, mail.text.rsplit_once('/').unwrap().1).await.unwrap());

    watch.assert_all_saved().await;
}

#[tokio::test]
async fn the_sales_are_reported_each_day() {
    let (db, mut relay, mails) = shop().await;
    orders::place(&db, vec!["book".to_owned()]).await.unwrap();
    relay.drain().await.assert_all_dispatched();

    relay.advance(Duration::from_hours(24));
    relay.drain().await.assert_all_dispatched();

    assert_eq!(mails.try_iter().last().unwrap().text, "Best sellers so far:\nbook: 1");
}
