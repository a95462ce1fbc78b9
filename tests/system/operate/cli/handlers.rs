use outbox_core::{OutboxStore, operate::Pause};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    for_each_database,
    handed_over::{handed_over, pass_until, relay, shop},
};
use sea_orm::ConnectionTrait;
use serde_json::{Value, json};

for_each_database! {
    handlers_are_listed_with_their_backlogs,
    retire_asks_before_it_deletes_the_deliveries_of_a_handler,
    forget_asks_before_it_deletes_deliveries_and_names_what_it_retires,
    the_placeholder_program_is_ignored_and_kept,
    catch_up_gives_past_events_to_one_handler,
    a_misspelled_handler_is_answered_with_the_nearest_one,
    a_renamed_handler_is_paused_under_its_stored_id,
}

const FAX: &str = "outbox_deliveries WHERE event_type LIKE '@fax%'";

fn columns(handlers: &Value, keys: &[&str]) -> Value {
    let row = |handler: &Value| keys.iter().map(|key| handler[key].clone()).collect::<Value>();
    handlers.as_array().unwrap().iter().map(row).collect()
}

async fn handlers_are_listed_with_their_backlogs(database: &TestDatabase) {
    assert_eq!(outbox(database, &["handlers"]).await.success().out, "no relay has registered a handler\n");
    handed_over(database).await;
    let json = outbox(database, &["handlers", "--json"]).await.success().json();
    let keys = ["id", "former_id", "is_running", "is_independent", "backlog", "unroutable", "dead_letters"];
    let expected = json!([
        ["fax.send", null, false, true, 3, 3, 0],
        ["ledger.book", null, true, false, 0, 0, 0],
        ["mail.send", "mail.old", true, true, 0, 0, 2],
    ]);
    assert_eq!(columns(&json["handlers"], &keys), expected);
    let fax = &json["handlers"][0];
    assert_eq!(fax["registered_by"], "office on web-3");
    assert!(fax["lag_seconds"].as_f64() > Some(0.0) && fax["last_seen_at"].is_string(), "{fax}");
    let status = outbox(database, &["status", "--json"]).await.success().json();
    assert_eq!(columns(&status["handlers"], &keys), expected);
    for (command, has_healthy) in [("handlers", true), ("status", false)] {
        let text = outbox(database, &[command]).await.success().out;
        assert!(text.contains("\nfax.send") && text.contains("\nmail.send"), "{text}");
        assert_eq!(text.contains("ledger.book"), has_healthy, "{text}");
        assert!(text.contains("registered by office on web-3); 3 events wait for it"), "{text}");
        assert!(text.contains("or run `outbox retire fax.send`"), "{text}");
    }
}

async fn retire_asks_before_it_deletes_the_deliveries_of_a_handler(database: &TestDatabase) {
    handed_over(database).await;
    outbox(database, &["retire", "mail.send"]).await.failed(1, "a running relay still has handler");
    let misspelled = ["retire", "fax.send", "--event", "orders.order-plaecd"];
    outbox(database, &misspelled).await.failed(1, "did you mean \"orders.order-placed\"?");
    outbox(database, &["retire", "fax.send"]).await.failed(1, "it deletes 3 deliveries");
    assert_eq!(database.count(FAX).await, 3);
    let retire = ["retire", "fax.send", "--event", "orders.order-placed", "--by", "ann", "--yes", "--json"];
    let json = outbox(database, &retire).await.success().json();
    assert_eq!(json, json!({ "retired": "fax.send", "event": "orders.order-placed", "deleted": 3 }));
    assert_eq!((database.count(FAX).await, database.count("outbox_deliveries").await), (0, 2));
    assert!(outbox(database, &["handlers"]).await.success().out.contains("retired by ann"));
    assert!(!outbox(database, &["status"]).await.success().out.contains("fax.send"));
}

async fn forget_asks_before_it_deletes_deliveries_and_names_what_it_retires(database: &TestDatabase) {
    handed_over(database).await;
    outbox(database, &["forget", "office", "--retire"]).await.failed(1, "and deletes 3 deliveries");
    assert_eq!(database.count(FAX).await, 3);
    let text = outbox(database, &["forget", "office", "--retire", "--yes"]).await.success().out;
    assert!(text.ends_with("retired fax.send; deleted 3 deliveries\n"), "{text}");
    assert_eq!(database.count(FAX).await, 0);
}

async fn the_placeholder_program_is_ignored_and_kept(database: &TestDatabase) {
    let value = r#"{"program":"newer-library","handlers":{"orders.order-placed.v1":["outbox.deliveries"]}}"#;
    let insert = format!(
        "INSERT INTO outbox_control (kind, name, value, updated_at) VALUES ('program', 'newer-library', '{value}', '2026-01-01 00:00:00')"
    );
    database.db.execute_unprepared(&insert).await.unwrap();
    handed_over(database).await;
    assert_eq!(database.count("outbox_deliveries WHERE event_type LIKE '@outbox.%'").await, 0);
    assert!(!outbox(database, &["handlers"]).await.success().out.contains("outbox.deliveries"));
    outbox(database, &["forget", "newer-library"]).await.failed(1, "no relay of a program");
    assert_eq!(database.count("outbox_control WHERE name = 'newer-library'").await, 1);
}

async fn catch_up_gives_past_events_to_one_handler(database: &TestDatabase) {
    const LEDGER: &str = "outbox_deliveries WHERE event_type LIKE '@ledger%'";
    handed_over(database).await;
    let catch_up = async |more: &[&str]| {
        outbox(
            database,
            &[&["catch-up", "--handler", "ledger.book", "--since", "7d", "--repeat"], more].concat(),
        )
        .await
    };
    let text = catch_up(&["--dry-run"]).await.success().out;
    assert!(
        text.starts_with("ledger.book would get 3 events since 20")
            && text.contains("UTC; the oldest was dispatched at 20"),
        "{text}"
    );
    catch_up(&[]).await.failed(1, "repeats their effects, also with `Tx`");
    assert_eq!(database.count(LEDGER).await, 0);
    let json = catch_up(&["--yes", "--json", "--by", "ann"]).await.success().json();
    assert_eq!(
        [&json["count"], &json["busy_keys"], &json["dry_run"]],
        [&json!(3), &json!([]), &json!(false)]
    );
    assert_eq!((database.count(LEDGER).await, database.count("outbox_deliveries").await), (3, 8));
    pass_until(database, &relay(database, "shop", shop(true)), LEDGER, 0).await;
}

async fn a_misspelled_handler_is_answered_with_the_nearest_one(database: &TestDatabase) {
    const ADVICE: &str = "did you mean \"fax.send\"?";
    handed_over(database).await;
    for command in
        ["list --handler", "replay --handler", "skip --handler", "catch-up --since 1d --handler", "retire"]
    {
        let arguments: Vec<_> = command.split(' ').chain(["fax.sned"]).collect();
        outbox(database, &arguments).await.failed(1, ADVICE);
    }
    // A handler can be paused before its first deploy.
    let paused = outbox(database, &["pause", "--handler", "fax.sned"]).await.success();
    assert!(paused.out.contains(ADVICE), "{paused:?}");
}

async fn a_renamed_handler_is_paused_under_its_stored_id(database: &TestDatabase) {
    handed_over(database).await;
    let stored = async || SeaOrmStore::new(database.db.clone()).control().await.unwrap().pauses;
    let paused = outbox(database, &["pause", "--handler", "mail.send"]).await.success();
    assert!(!paused.out.contains("warning"), "{paused:?}");
    assert_eq!(stored().await[0].pause, Pause::Handler("mail.old".to_owned()));
    outbox(database, &["resume", "--handler", "mail.send"]).await.success();
    assert_eq!(stored().await, []);
}
