use super::{dead_order, execute};
use outbox_core::{Envelope, ErrorClass, OutboxStore, operate::HandlerSets, spi::Announcement};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    database::{Backend, TestDatabase},
    events::{placed, placed_many},
    for_each_database,
    running::run_program,
    subject::{Sql, Subject},
};
use serde_json::json;
use std::time::Duration;

for_each_database! {
    status_shows_backlog_dead_letters_and_live_relays,
    status_lists_the_keys_that_hold_up_most,
    events_are_listed_with_their_handlers_and_publications,
    list_filters_rows,
    show_finds_a_row_by_its_id_or_its_message,
    rows_of_a_newer_version_are_listed_and_unreadable_ones_reported,
    payloads_are_printed_only_on_request,
}

/// Creates a live relay, a dead letter and a pending row. Returns both ids and the pending message.
async fn fixture(database: &TestDatabase) -> (String, String, Envelope) {
    let subject = Sql::new(database);
    let handlers: HandlerSets = [(
        outbox_core::EventName::new("orders.order-placed", 1),
        ["mail.confirm".to_owned(), "broker.orders".to_owned()].into(),
    )]
    .into();
    let lasts = Duration::from_hours(1);
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay: "one",
        handlers: &handlers,
        publications: &["broker.orders"],
        proceed: &[],
        lasts,
        is_new: true,
    };
    subject.store().announce(&announcement).await.unwrap();
    let id = dead_order(&subject, ErrorClass::Timeout).await;
    let waiting = placed(2).with_ordering_key("k");
    let live = subject.append(std::slice::from_ref(&waiting)).await[0].to_string();
    (id, live, waiting)
}

async fn status_shows_backlog_dead_letters_and_live_relays(database: &TestDatabase) {
    run_program(&SeaOrmStore::new(database.db.clone()), "worker", "search.index").await;
    let (_, live, _) = fixture(database).await;
    let status = outbox(database, &["status", "--json"]).await.success().json();
    assert_eq!(status["events"][0]["ready"], json!(1));
    assert_eq!(status["events"][0]["dead_letters"], json!({ "timeout": 1 }));
    assert_eq!(status["relays"][0]["name"], json!("one"));
    assert!(status["lag_seconds"].is_f64(), "{status}");
    let then = match database.backend {
        Backend::Sqlite => "2020-01-01T00:00:00.000000+00:00",
        _ => "2020-01-01 00:00:00",
    };
    execute(database, &format!("UPDATE outbox SET created_at = '{then}' WHERE id = {live}")).await;
    let text = outbox(database, &["status"]).await.success().out;
    assert!(text.contains("  2020-01-01 00:00:00"), "{text}");
    assert!(
        text.contains("relays    one\nstopped   worker\n") && text.contains("orders.order-placed.v1"),
        "{text}"
    );
}

async fn status_lists_the_keys_that_hold_up_most(database: &TestDatabase) {
    let alone = (0..20).map(|n| placed(n).with_ordering_key(&format!("a{n}")));
    let together = (20..22).map(|n| placed(n).with_ordering_key("b"));
    Sql::new(database).append(&alone.chain(together).collect::<Vec<_>>()).await;
    let later = match database.backend {
        Backend::Sqlite => "2040-01-01T00:00:00.000000+00:00",
        _ => "2040-01-01 00:00:00",
    };
    execute(database, &format!("UPDATE outbox SET available_at = '{later}'")).await;
    let status = outbox(database, &["status", "--json"]).await.success().json();
    let first = &status["blocked"]["keys"][0];
    assert_eq!((&first["key"], &first["waiting_rows"]), (&json!("=b"), &json!(1)), "{status}");
    let text = outbox(database, &["status"]).await.success().out;
    assert!(text.contains("\n=b ") && text.contains("21 blocked keys in total"), "{text}");
}

async fn events_are_listed_with_their_handlers_and_publications(database: &TestDatabase) {
    let text = outbox(database, &["events"]).await.success().out;
    assert!(text.contains("no relay is running"), "{text}");
    fixture(database).await;
    let events = outbox(database, &["events", "--json"]).await.success().json();
    let expected = json!({
        "event_type": "orders.order-placed",
        "event_version": 1,
        "handlers": ["mail.confirm"],
        "publications": ["broker.orders"],
        "relays": ["one"],
    });
    assert_eq!(events["events"], json!([expected]));
    let text = outbox(database, &["events"]).await.success().out;
    assert!(text.contains("orders.order-placed.v1  mail.confirm  broker.orders  one"), "{text}");
}

async fn list_filters_rows(database: &TestDatabase) {
    let (id, live, waiting) = fixture(database).await;
    let ids = |listed: &serde_json::Value| {
        listed["rows"]
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row["id"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let message = waiting.message_id.to_string();
    let key = waiting.ordering_key.clone().unwrap();
    for (flags, expected) in [
        (&[][..], vec![&live, &id]),
        (&["--oldest-first"], vec![&id, &live]),
        (&["--live"], vec![&live]),
        (&["--status", "dead"], vec![&id]),
        (&["--unresolved", "--class", "timeout"], vec![&id]),
        (&["--replayable", "--event", "orders.order-placed.v1"], vec![&id]),
        (&["--failed"], vec![&id]),
        (&["--status", "pending", "--failed"], vec![]),
        (&["--event", "orders.order-placed.v2"], vec![]),
        (&["--message", &message], vec![&live]),
        (&["--key", &key], vec![&live]),
        (&["--claimed-by", "relay-1"], vec![]),
        (&["--newer-than", "1h"], vec![&live, &id]),
        (&["--older-than", "1h"], vec![]),
        (&["--limit", "1"], vec![&live]),
        (&["--after", &live], vec![&id]),
    ] {
        let listed = outbox(database, &[&["list", "--json"], flags].concat()).await.success().json();
        assert_eq!(ids(&listed).iter().collect::<Vec<_>>(), expected, "{flags:?}");
    }
    outbox(database, &["list", "--live", "--unresolved"]).await.failed(2, "cannot be used with");
    outbox(database, &["list", "--class", "bad"]).await.failed(2, "possible values");
    assert_eq!(outbox(database, &["list", "--key", "unknown"]).await.success().out, "no rows\n");
}

async fn show_finds_a_row_by_its_id_or_its_message(database: &TestDatabase) {
    let (id, live, waiting) = fixture(database).await;
    let message = waiting.message_id.to_string();
    let shown = outbox(database, &["show", &id]).await.success().out;
    for words in ["dead", "timeout: no such shop", "mail.confirm", "relay-1"] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    let shown = outbox(database, &["show", "--message", &message, "--json"]).await.success().json();
    assert_eq!((&shown["row"]["id"], &shown["replay_chain"]), (&json!(live), &json!([live])));
    outbox(database, &["show", "99"]).await.failed(1, "outbox row 99 not found");
    let unknown = "00000000-0000-0000-0000-000000000000";
    outbox(database, &["show", "--message", unknown]).await.failed(1, "no outbox row found for message");
}

async fn rows_of_a_newer_version_are_listed_and_unreadable_ones_reported(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = dead_order(&subject, ErrorClass::Timeout).await;
    subject.append(&placed_many(2)).await;
    let sql = format!("UPDATE outbox SET error_class = 'quantum', headers = '[1]' WHERE id = {id}");
    execute(database, &sql).await;
    let listed = outbox(database, &["list", "--unresolved"]).await.success().out;
    assert!(listed.contains("quantum: no such shop"), "{listed}");
    let shown = outbox(database, &["show", &id, "--json", "--payload"]).await.success().json();
    assert_eq!((&shown["row"]["error_class"], &shown["row"]["headers"]), (&json!("quantum"), &json!("[1]")));
    assert_eq!(
        outbox(database, &["list", "--json"]).await.success().json()["rows"].as_array().unwrap().len(),
        3
    );
    if database.backend == Backend::Sqlite {
        // Only SQLite accepts an invalid id in this column.
        execute(database, &format!("UPDATE outbox SET message_id = 'x' WHERE id = {id}")).await;
        let listed = outbox(database, &["list", "--json"]).await.success().json();
        assert_eq!(listed["rows"].as_array().unwrap().len(), 2);
        assert_eq!(listed["unreadable"][0]["id"], json!(id));
        let text = outbox(database, &["list"]).await.success().out;
        assert!(text.contains(&format!("outbox row {id} cannot be read: column message_id")), "{text}");
        outbox(database, &["show", &id]).await.failed(3, "cannot be read");
    }
}

async fn payloads_are_printed_only_on_request(database: &TestDatabase) {
    let subject = Sql::new(database);
    let envelope = placed(1_777_777_777).with_header("tenant", "acme-secret");
    let id = subject.append(std::slice::from_ref(&envelope)).await[0].to_string();
    let private = |text: &str| text.contains("1777777777") || text.contains("acme-secret");
    for arguments in
        [&["list"][..], &["show", &id], &["status"], &["list", "--json"], &["show", &id, "--json"]]
    {
        let printed = outbox(database, arguments).await.success();
        assert!(!private(&printed.out) && !private(&printed.err), "{printed:?}");
    }
    for arguments in [&["list", "--payload"][..], &["show", &id, "--payload"]] {
        let printed = outbox(database, arguments).await.success().out;
        assert!(printed.contains("1777777777") && printed.contains("acme-secret"), "{printed}");
    }
    let shown = outbox(database, &["show", &id, "--payload", "--json"]).await.success().json();
    assert_eq!(shown["row"]["payload"], json!(envelope.payload), "exactly as stored");
}
