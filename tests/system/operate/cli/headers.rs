use outbox_core::{
    ErrorClass,
    operate::Progress,
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_tests::{
    command::outbox,
    conformance::{claim, mark},
    database::TestDatabase,
    events::placed,
    for_each_database,
    handed_over::announce,
    subject::{Sql, Subject},
};
use serde_json::json;

for_each_database! {
    the_rows_of_one_customer_are_listed_replayed_skipped_and_sent_again,
    a_header_is_paused_and_resumed,
}

async fn the_rows_of_one_customer_are_listed_replayed_skipped_and_sent_again(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "web-1", &["mail.send"]).await;
    let of = |order, tenant| placed(order).with_header("tenant", tenant);
    subject.append(&[of(1, "acme"), of(2, "globex"), of(3, "acme"), of(4, "globex")]).await;
    let (token, rows) = claim(&subject, 9, None).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
    mark(&subject, token, &rows[..2], &Transition::Dispatched, None).await;
    mark(
        &subject,
        token,
        &rows[2..],
        &Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed])),
        None,
    )
    .await;
    let acme = async |arguments: &[&str]| {
        outbox(database, &[arguments, &["--header", "tenant=acme", "--json"]].concat()).await
    };

    let listed = acme(&["list"]).await.success().json();
    assert_eq!(
        [&listed["rows"][0]["id"], &listed["rows"][1]["id"], &listed["rows"][2]],
        [&json!("3"), &json!("1"), &json!(null)]
    );
    let replayed = acme(&["replay", "--yes"]).await.success().json();
    assert_eq!([&replayed["results"][0]["id"], &replayed["results"][1]], [&json!("3"), &json!(null)]);
    let skipped = acme(&["skip", "--live", "--yes"]).await.success().json();
    assert_eq!(skipped["results"], json!([{ "id": "5", "done": true }]));
    assert_eq!(database.count("outbox WHERE status = 'dead' AND resolved_at IS NULL").await, 1);
    let again =
        acme(&["catch-up", "--handler", "mail.send", "--since", "1h", "--dry-run"]).await.success().json();
    assert_eq!((&again["count"], &again["left_out"]), (&json!(1), &json!(1)));

    for command in ["list", "replay", "skip", "pause", "resume"] {
        for header in ["acme", "tenant=", "=acme"] {
            outbox(database, &[command, "--header", header]).await.failed(2, "a name and a value");
        }
    }
}

async fn a_header_is_paused_and_resumed(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&[placed(1).with_header("tenant", "acme")]).await;
    let run = async |command, header| outbox(database, &[command, "--header", header]).await;
    let answer = run("pause", " tenant = acme").await.success().out;
    assert!(answer.contains("header tenant=acme is paused") && !answer.contains("warning"), "{answer}");
    assert!(run("pause", "tenant=*").await.success().out.contains("no recent row has this header"));
    assert!(outbox(database, &["doctor"]).await.out.contains("resume --header "));
    run("resume", "tenant=*").await.success();
    let pauses = outbox(database, &["status", "--json"]).await.json()["pauses"].take();
    assert_eq!(
        (&pauses[0]["kind"], &pauses[0]["name"], &pauses[1]),
        (&json!("header"), &json!("tenant=acme"), &json!(null))
    );
    run("resume", "tenant=acme").await.success();
}
