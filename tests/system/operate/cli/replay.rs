use super::{dead_order, delivered_order};
use outbox_core::ErrorClass;
use outbox_tests::{command::outbox, database::TestDatabase, for_each_database, subject::Sql};
use serde_json::json;

for_each_database! {
    a_replay_stores_operator_and_reason,
    a_bulk_replay_never_happens_by_accident,
    a_bulk_replay_matches_its_dry_run,
    a_bulk_replay_leaves_out_uncertain_events,
    a_message_is_found_by_its_newest_replay,
    processing_again_needs_a_confirmation_because_it_repeats_effects,
    publishing_again_needs_a_publication_and_a_confirmation,
}

async fn a_replay_stores_operator_and_reason(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = dead_order(&subject, ErrorClass::Timeout).await;
    let replayed =
        outbox(database, &["replay", &id, "--reason", "the shop is back", "--json"]).await.success().json();
    let new = replayed["results"][0]["new_row"].as_str().unwrap().to_owned();
    let shown = outbox(database, &["show", &new, "--json"]).await.success().json();
    assert_eq!((&shown["row"]["replay"], &shown["replay_chain"]), (&json!(1), &json!([id, new])));
    assert_eq!(shown["row"]["operator_reason"], json!("the shop is back"));
    let login = std::process::Command::new("id").arg("-un").output().unwrap();
    let login = String::from_utf8(login.stdout).unwrap();
    assert_eq!(shown["row"]["operated_by"], json!(login.trim()), "the login name is the default");
    assert!(outbox(database, &["list"]).await.success().out.contains(&format!("dead, replayed as {new}")));
    for verb in ["replay", "skip"] {
        outbox(database, &[verb, &id, "--yes"]).await.failed(1, &format!("already replayed as {new}"));
    }
    outbox(database, &["replay", &new]).await.failed(1, "only a dead row can be replayed");
    outbox(database, &["replay", &id, "--by", ""]).await.failed(2, "operator's name");
}

async fn a_bulk_replay_never_happens_by_accident(database: &TestDatabase) {
    let subject = Sql::new(database);
    for _ in 0..3 {
        dead_order(&subject, ErrorClass::Timeout).await;
    }
    let event = "orders.order-placed";
    for (arguments, code, message) in [
        (&["replay"][..], 2, "nothing to replay"),
        (&["replay", "--yes"], 2, "nothing to replay"),
        (&["replay", "--limit", "5", "--yes"], 2, "nothing to replay"),
        (&["replay", "1", "2", "--limit", "1"], 2, "cannot be used with"),
        (&["replay", "1", "--event", event, "--yes"], 2, "cannot be combined"),
        (&["replay", "1", "--all", "--yes"], 2, "cannot be combined"),
        (&["replay", "--all", "--event", event, "--yes"], 2, "cannot be combined"),
        (&["replay", "1", "--dry-run"], 0, "1 row would be replayed"),
        (&["replay", "--event", event], 1, "nothing was changed"),
        (&["replay", "--all"], 1, "This replays 3 dead letters in "),
        (&["replay", "--all", "--dry-run", "--yes"], 0, "3 dead letters would be replayed"),
        (&["replay", "--class", "decode", "--yes"], 0, "no matching dead letter"),
        (&["replay", "--event", "orders.order-placed.v2", "--yes"], 0, "no matching dead letter"),
    ] {
        outbox(database, arguments).await.failed(code, message);
        assert_eq!(database.count("outbox").await, 3, "{arguments:?} changed something");
    }
}

async fn a_bulk_replay_matches_its_dry_run(database: &TestDatabase) {
    let subject = Sql::new(database);
    let mut timeouts = Vec::new();
    for class in [ErrorClass::Timeout, ErrorClass::Terminal, ErrorClass::Timeout, ErrorClass::Timeout] {
        let id = dead_order(&subject, class).await;
        timeouts.extend((class == ErrorClass::Timeout).then_some(id));
    }
    let filter = ["replay", "--class", "timeout", "--by", "ann", "--json"];
    let dry =
        outbox(database, &[&filter[..], &["--dry-run", "--limit", "2"]].concat()).await.success().json();
    assert_eq!((&dry["dry_run"], &dry["truncated"]), (&json!(true), &json!(true)));
    assert_eq!(dry["rows"].as_array().unwrap().len(), 2);
    let done = outbox(database, &[&filter[..], &["--yes", "--limit", "2"]].concat()).await.success().json();
    let dead: Vec<_> = done["results"].as_array().unwrap().iter().map(|result| &result["id"]).collect();
    assert_eq!(dead, [&json!(timeouts[0]), &json!(timeouts[1])], "the oldest first, as in the dry run");
    let done = outbox(database, &[&filter[..], &["--yes"]].concat()).await.success().json();
    assert_eq!(done["results"].as_array().unwrap().len(), 1, "nothing is replayed twice");
    assert_eq!(database.count("outbox WHERE replay > 0").await, 3);
}

async fn a_bulk_replay_leaves_out_uncertain_events(database: &TestDatabase) {
    let subject = Sql::new(database);
    let uncertain = dead_order(&subject, ErrorClass::Uncertain).await;
    let timeout = dead_order(&subject, ErrorClass::Timeout).await;
    for (flags, id, says_more) in
        [(&["--all"][..], timeout, true), (&["--class", "uncertain", "--call-again"], uncertain, false)]
    {
        let done = outbox(database, &[&["replay", "--yes", "--json"], flags].concat()).await.success();
        assert_eq!(done.err.starts_with("1 uncertain dead letter left out"), says_more, "{done:?}");
        let results = &done.json()["results"];
        assert_eq!((results.as_array().unwrap().len(), &results[0]["id"]), (1, &json!(id)));
    }
}

async fn a_message_is_found_by_its_newest_replay(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = dead_order(&subject, ErrorClass::Timeout).await;
    let shown = outbox(database, &["show", &id, "--json"]).await.success().json();
    let message = shown["row"]["message_id"].as_str().unwrap().to_owned();
    let replayed = outbox(database, &["replay", &id, "--json"]).await.success().json();
    let new = &replayed["results"][0]["new_row"];
    let shown = outbox(database, &["show", "--message", &message, "--json"]).await.success().json();
    assert_eq!((&shown["row"]["id"], &shown["row"]["replay"]), (new, &json!(1)));
    let listed = outbox(database, &["list", "--message", &message, "--json"]).await.success().json();
    let ids: Vec<_> = listed["rows"].as_array().unwrap().iter().map(|row| &row["id"]).collect();
    assert_eq!(ids, [new, &json!(id)]);
}

async fn processing_again_needs_a_confirmation_because_it_repeats_effects(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = dead_order(&subject, ErrorClass::Terminal).await;
    outbox(database, &["process-again", &id]).await.failed(1, "which can repeat their effects");
    assert_eq!(database.count("outbox").await, 1);
    let arguments = ["process-again", &id, "--by", "ann", "--reason", "wrong prices", "--yes", "--json"];
    let done = outbox(database, &arguments).await.success().json();
    let new = done["results"][0]["new_row"].as_str().unwrap();
    let shown = outbox(database, &["show", new, "--json"]).await.success().json();
    assert_eq!((&shown["row"]["replay"], &shown["replay_chain"]), (&json!(0), &json!([new])));
    assert_eq!(shown["row"]["operator_reason"], json!("wrong prices"));
    outbox(database, &["process-again", new, "--yes"]).await.failed(1, "not finished yet");
    assert_eq!(
        database.count("outbox WHERE resolved_at IS NOT NULL").await,
        1,
        "the dead letter is resolved"
    );
}

async fn publishing_again_needs_a_publication_and_a_confirmation(database: &TestDatabase) {
    delivered_order(&Sql::new(database)).await;
    let command =
        ["publish-again", "--since", "2020-01-01T00:00:00Z", "--publication", "broker.orders", "--by", "ann"];
    let with = |more: &[&'static str]| [&command[..], more].concat();
    let wrong = [&command[..4], &["mail.confirm"]].concat();
    outbox(database, &wrong).await.failed(1, "no live relay has a publication \"mail.confirm\"");
    outbox(database, &with(&[])).await.failed(1, "broker.orders will publish 1 event in ");
    let dry = outbox(database, &with(&["--dry-run", "--json"])).await.success().json();
    assert_eq!([&dry["dry_run"], &dry["count"]], [&json!(true), &json!(1)]);
    assert_eq!(database.count("outbox WHERE status = 'dispatched'").await, 1);
    outbox(database, &with(&["--yes", "--reason", "the topic was lost"])).await.success();
    let shown = outbox(database, &["show", "1", "--json"]).await.success().json();
    let delivery =
        ["handler", "status", "operated_by", "operator_reason"].map(|key| &shown["deliveries"][0][key]);
    assert_eq!(delivery, ["broker.orders", "pending", "ann", "the topic was lost"]);
}
