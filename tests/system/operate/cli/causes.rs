//! The worst problem comes first, its commands work, and stored texts stay text.

use super::execute;
use outbox_core::{Envelope, MessageId, spi::code_parts};
use outbox_tests::{
    command::{finish, outbox},
    database::TestDatabase,
    events::placed,
    for_each_database,
    process::program,
    subject::{Sql, Subject},
    troubles::{many_names, minutes_from_now, outages},
};
use serde_json::{Value, json};

for_each_database! {
    #[ignore = "needs bash"]
    each_failing_handler_and_tenant_has_its_backlog_and_its_error,
    an_outage_is_on_the_first_screen_among_400_event_names on [sqlite],
    no_stored_character_controls_the_terminal on [sqlite],
    #[ignore = "needs bash"]
    a_printed_command_survives_any_name on [sqlite],
    #[ignore = "needs bash"]
    an_event_from_a_clock_that_was_ahead_is_reported,
}

async fn findings(database: &TestDatabase, code: &str) -> Vec<Value> {
    let mut all =
        outbox(database, &["doctor", "--json"]).await.json()["findings"].as_array().unwrap().clone();
    all.retain(|finding| finding["code"] == code);
    all
}

/// Runs the last command of a finding in a shell, and returns its JSON.
async fn run_fix(database: &TestDatabase, finding: &Value) -> Value {
    let parts = code_parts(finding["fix"].as_str().unwrap());
    let (command, _) = parts.into_iter().rfind(|(_, is_code)| *is_code).unwrap();
    let mut bash = tokio::process::Command::new("bash");
    bash.args(["-c", &format!(r#"outbox() {{ "$PROGRAM" --json "$@"; }}; {command}"#)]);
    bash.env("PROGRAM", program("outbox_command")).env("DATABASE_URL", &database.url);
    finish(bash).await.success().json()
}

async fn each_failing_handler_and_tenant_has_its_backlog_and_its_error(database: &TestDatabase) {
    outages(database).await;
    let status = outbox(database, &["status", "--json"]).await.json();
    let row =
        |outage: &Value| json!(["handler", "tenant", "backlog", "behind", "error"].map(|key| &outage[key]));
    assert_eq!(
        status["outages"].as_array().unwrap().iter().map(row).collect::<Vec<_>>(),
        [
            json!(["mail.send", null, 60, 0, "smtp: connection refused"]),
            json!(["hooks.call", "acme", 7, 2, "it answered 503"]),
            json!(["hooks.call", "bo`lt", 3, 0, "it answered 500"]),
        ]
    );
    let text = outbox(database, &["status"]).await.out;
    assert!(text.contains("hooks.call       acme    7        2  "), "{text}");
    let found = findings(database, "handler-failing").await;
    assert_eq!(found.iter().map(|finding| &finding["count"]).collect::<Vec<_>>(), [60, 7, 3]);
    for finding in &found[1..] {
        assert_eq!(run_fix(database, finding).await["rows"].as_array().unwrap().len(), finding["count"]);
    }
    let mails = outbox(database, &["list", "--waits-for", "mail.send", "--limit", "99", "--json"]).await;
    assert_eq!(mails.json()["rows"].as_array().unwrap().len(), 60);
    outbox(database, &["list", "--live", "--tenant", "acme"]).await.failed(2, "needs --waits-for");
}

async fn an_outage_is_on_the_first_screen_among_400_event_names(database: &TestDatabase) {
    outages(database).await;
    many_names(database, 400).await;
    let text = outbox(database, &["doctor"]).await.failed(1, "add --all").out;
    let first = text.lines().find(|line| line.starts_with("warning")).unwrap();
    assert!(first.contains("mail.send has failed since") && first.contains("rows waiting: 60;"), "{text}");
    let place = |part: &str| text.lines().position(|line| line.contains(part)).unwrap();
    assert!(place("it answered 500") < 20 && text.lines().count() < 40, "{text}");
    assert!(text.contains("and 396 more of this kind"), "{text}");
    let all = outbox(database, &["doctor", "--all"]).await.out;
    assert_eq!(all.matches("warning[dead-letters]").count(), 400);
    assert_eq!(findings(database, "dead-letters").await.len(), 400);
}

async fn no_stored_character_controls_the_terminal(database: &TestDatabase) {
    let text = "a\u{202e}b\u{9b}2J\u{2067}c";
    outages(database).await;
    let id = Sql::new(database).append(&[placed(1).with_ordering_key(text)]).await[0].to_string();
    execute(database, &format!("UPDATE outbox_attempts SET error = '{text}'")).await;
    outbox(database, &["pause", "--event", "a.b", "--by", text, "--reason", text]).await.success();
    for command in [&["status"][..], &["doctor"], &["list"], &["show", &id], &["resume", "--event", text]] {
        for format in [&[][..], &["--json"]] {
            let ended = outbox(database, &[command, format].concat()).await;
            let printed = ended.out + &ended.err;
            assert!(printed.contains(r"a\u202eb"), "{command:?}: {printed}");
            assert!(!printed.contains(['\u{202e}', '\u{9b}', '\u{2067}']), "{command:?}: {printed:?}");
        }
    }
    let shown = outbox(database, &["show", &id, "--json"]).await.json();
    assert_eq!(shown["row"]["ordering_key"], format!("={text}"));
}

async fn a_printed_command_survives_any_name(database: &TestDatabase) {
    outages(database).await;
    let names = ["a.`b`", "a.$HOME; 'b' \"c\" \\ very", "a.`'\\!\u{202e}7\n\u{9b}b", "=a.b"];
    let event = |name: &str| Envelope::stored(MessageId::new(), name.to_owned(), 1, "{}".to_owned());
    Sql::new(database).append(&names.map(event)).await;
    let mut listed = Vec::new();
    for finding in findings(database, "event-unroutable").await {
        listed.push(run_fix(database, &finding).await["rows"][0]["event_type"].clone());
    }
    assert!(
        listed.len() == names.len() && names.iter().all(|name| listed.contains(&json!(name))),
        "{listed:?}"
    );
}

async fn an_event_from_a_clock_that_was_ahead_is_reported(database: &TestDatabase) {
    let id = Sql::new(database).append(&[placed(1).with_ordering_key("k")]).await[0];
    let ahead = minutes_from_now(database, 60);
    execute(
        database,
        &format!("UPDATE outbox SET created_at = {ahead}, available_at = {ahead}, turn_at = {ahead}"),
    )
    .await;
    let found = findings(database, "clock-was-ahead").await;
    assert_eq!(run_fix(database, &found[0]).await["results"][0]["id"], id.to_string());
    assert_eq!(findings(database, "clock-was-ahead").await, [] as [Value; 0]);
}
