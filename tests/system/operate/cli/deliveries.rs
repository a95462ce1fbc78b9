use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    for_each_database,
    handed_over::{deliveries, handed_over, pass_until, relay, shop},
};
use serde_json::Value;

for_each_database! {
    deliveries_are_listed_and_shown_with_their_handlers,
    a_list_is_continued_through_both_tables,
    dead_deliveries_are_replayed_by_id_and_in_bulk,
    the_deliveries_of_a_handler_are_skipped,
}

fn texts(rows: &Value, key: &str) -> Vec<String> {
    rows.as_array().unwrap().iter().map(|row| row[key].as_str().unwrap().to_owned()).collect()
}

async fn deliveries_are_listed_and_shown_with_their_handlers(database: &TestDatabase) {
    handed_over(database).await;
    let mails = deliveries(database, "mail.old").await;
    let listed = outbox(database, &["list", "--handler", "mail.send", "--oldest-first", "--json"]).await;
    assert_eq!(texts(&listed.success().json()["rows"], "id"), mails);
    let text = outbox(database, &["list", "--replayable"]).await.success().out;
    assert!(text.contains("HANDLER") && text.contains("mail.old"), "{text}");
    let text = outbox(database, &["show", &mails[0]]).await.success().out;
    assert!(text.contains("handler      mail.old\n") && text.contains("no such address"), "{text}");

    let event = outbox(database, &["show", "1", "--json"]).await.success().json();
    let mut handlers = texts(&event["deliveries"], "handler");
    handlers.sort();
    assert_eq!(handlers, ["fax.send", "mail.old"]);
    let message = event["row"]["message_id"].as_str().unwrap();
    let text = outbox(database, &["show", "--message", message]).await.success().out;
    assert!(text.starts_with("row          1\n") && text.contains("handed over to these handlers"), "{text}");
    outbox(database, &["show", "-999"]).await.failed(1, "a catch-up replaces it");
    let nothing = outbox(database, &["list", "--handler", "ledger.book"]).await.success();
    assert_eq!(nothing.out, "no rows\n", "it has finished all its events");
}

async fn a_list_is_continued_through_both_tables(database: &TestDatabase) {
    handed_over(database).await;
    for order in [&[][..], &["--oldest-first"]] {
        let list = async |more: &[&str]| {
            outbox(database, &[&["list", "--json"], order, more].concat()).await.success().json()
        };
        let (all, mut page) = (texts(&list(&[]).await["rows"], "id"), list(&["--limit", "3"]).await);
        let mut paged = texts(&page["rows"], "id");
        while let Some(next) = page["next"].as_str().map(str::to_owned) {
            page = list(&["--limit", "3", "--after", &next]).await;
            paged.extend(texts(&page["rows"], "id"));
        }
        assert_eq!((all.len(), paged), (8, all));
    }
}

async fn dead_deliveries_are_replayed_by_id_and_in_bulk(database: &TestDatabase) {
    handed_over(database).await;
    let mails = deliveries(database, "mail.old").await;
    let planned = async |filter: &[&str]| {
        let plan = outbox(database, &[&["replay", "--dry-run", "--json"], filter].concat()).await;
        texts(&plan.success().json()["rows"], "id")
    };
    assert_eq!(planned(&["--all"]).await, mails);
    assert_eq!(planned(&["--event", "orders.order-placed.v1", "--limit", "1"]).await, mails[..1]);
    assert_eq!(planned(&["--handler", "fax.send"]).await, [""; 0]);
    let text = outbox(database, &["replay", &mails[0], "--reason", "fixed"]).await.success().out;
    assert!(text.starts_with(&format!("{}: replayed as -", mails[0])), "{text}");
    let rest =
        outbox(database, &["replay", "--handler", "mail.send", "--yes", "--json"]).await.success().json();
    assert_eq!(texts(&rest["results"], "id"), mails[1..]);
    let fixed = relay(database, "shop", shop(true));
    pass_until(database, &fixed, "outbox_deliveries WHERE status = 'dead' AND resolved_at IS NOT NULL", 2)
        .await;
    assert_eq!(database.count("outbox").await, 3, "no other handler runs again");
}

async fn the_deliveries_of_a_handler_are_skipped(database: &TestDatabase) {
    const SKIPPED: &str = "outbox_deliveries WHERE resolved_at IS NOT NULL";
    handed_over(database).await;
    let faxes = deliveries(database, "fax.send").await;
    outbox(database, &["skip", "--live", "--yes"]).await.failed(2, "nothing to skip");
    outbox(database, &["skip", &faxes[0], "--handler", "fax.send"]).await.failed(2, "cannot be used with");
    outbox(database, &["retry-now", &faxes[0]]).await.success();
    outbox(database, &["release", &faxes[0], "--yes"]).await.failed(1, "");
    let asked = outbox(database, &["skip", "--handler", "fax.send", "--live"]).await.failed(1, "fax.send");
    assert!(!asked.err.contains("running relays will deliver"), "{asked:?}");
    assert_eq!(
        outbox(database, &["skip", "--handler", "fax.send", "--yes"]).await.success().out,
        "no rows\n"
    );
    outbox(database, &["skip", &faxes[0], "--yes"]).await.success();
    assert_eq!(database.count(SKIPPED).await, 1);
    outbox(database, &["skip", "--handler", "mail.send", "--yes"]).await.success();
    assert_eq!(database.count(SKIPPED).await, 3);
    outbox(database, &["skip", "--handler", "fax.send", "--live", "--yes"]).await.success();
    assert_eq!(database.count(SKIPPED).await, 5);
}
