//! A skip shows what its filter covers, and what it lets run.

use super::{dead_letter, uncertain::page};
use outbox_core::{ErrorClass, HandlerError, Router};
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    handed_over::{pass_until, relay},
    subject::{Sql, Subject},
};

for_each_database! {
    a_cause_is_shown_with_the_values_of_its_masks,
    a_skip_says_that_later_rows_of_its_key_will_run,
    the_hint_for_a_delivery_selects_no_row_of_another_handler on [sqlite],
}

async fn a_cause_is_shown_with_the_values_of_its_masks(database: &TestDatabase) {
    let call = async |OrderPlaced { order_id, .. }: OrderPlaced| {
        Err::<(), _>(HandlerError::terminal(match order_id {
            1..=4 => format!("webhook {order_id} failed: {}", if order_id == 4 { 503 } else { 404 }),
            _ => format!("card **** 4242 declined for order {order_id}"),
        }))
    };
    Sql::new(database).append(&placed_many(5)).await;
    let relay = relay(database, "shop", Router::builder().on("hooks.call", call));
    pass_until(database, &relay, "outbox WHERE status = 'dead'", 5).await;
    for command in [&["skip"][..], &["skip", "--dry-run"], &["replay", "--dry-run"], &["list"]] {
        let err = outbox(database, &[command, &["--cause", "webhook 1 failed: 404"]].concat()).await.err;
        assert!(err.contains("--cause 'webhook * failed: *'"), "{command:?}: {err}");
        assert!(err.contains("webhook * failed: {404, 503}"), "{command:?}: {err}");
    }
    assert!(page(database, "/events").await.contains("webhook * failed: {404, 503}"));

    let copied = outbox(database, &["skip", "--yes", "--cause", "card **** 4242 declined for order 7"]).await;
    assert_eq!(copied.out, "no rows\n");
    assert!(copied.err.contains("try --cause 'card **** declined for order *'"), "{copied:?}");
    let masked = outbox(database, &["skip", "--yes", "--cause", "card **** declined for order *"]).await;
    assert_eq!(masked.out, "5: skipped\n");
}

async fn a_skip_says_that_later_rows_of_its_key_will_run(database: &TestDatabase) {
    let subject = Sql::new(database);
    let of_key = |order, key| placed(order).with_ordering_key(key);
    subject.append(&[of_key(1, "a"), of_key(2, "a"), of_key(3, "a"), of_key(4, "alone")]).await;
    let reject = async |_: OrderPlaced| Err::<(), _>(HandlerError::terminal("unreadable"));
    let relay = relay(database, "shop", Router::builder().on("orders.read", reject));
    pass_until(database, &relay, "outbox WHERE status = 'dead'", 2).await;
    let unordered = dead_letter(&subject, placed(5), ErrorClass::Terminal).await.to_string();
    let warns = async |arguments: &[&str]| {
        let err = outbox(database, &[&["skip"], arguments].concat()).await.err;
        err.contains("2 later rows of the same key will run") && err.contains("--live")
    };
    for quiet in [&["4", &unordered][..], &["--live", "--event", "orders.order-placed"]] {
        assert!(!warns(quiet).await, "{quiet:?}");
    }
    let filter = ["--event", "orders.order-placed"];
    for arguments in [&["1"][..], &filter, &[&filter[..], &["--dry-run"]].concat(), &["1", "--yes"]] {
        assert!(warns(arguments).await, "{arguments:?}");
    }
}

async fn the_hint_for_a_delivery_selects_no_row_of_another_handler(database: &TestDatabase) {
    let events: Vec<_> = (1..=3).map(|order| placed(order).with_ordering_key("a")).collect();
    Sql::new(database).append(&events).await;
    let reject = async |_: OrderPlaced| Err::<(), _>(HandlerError::terminal("unreadable"));
    let router = Router::builder().on("mail.send", reject).on("pay.charge", reject).independent("*");
    pass_until(database, &relay(database, "shop", router), "outbox_deliveries WHERE status = 'dead'", 2)
        .await;
    let err = outbox(database, &["skip", "--handler", "mail.send", "--dry-run"]).await.err;
    let hint = err.split('`').nth(1).expect(&err);
    assert_eq!(hint, "skip --live --handler mail.send --key '=a'");
    let arguments = ["skip", "--live", "--handler", "mail.send", "--key", "=a", "--yes"];
    assert_eq!(outbox(database, &arguments).await.out.matches("skipped").count(), 2);
}
