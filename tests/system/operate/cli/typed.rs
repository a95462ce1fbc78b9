use super::{dead_order, delivered_order};
use outbox_core::{
    ErrorClass, OutboxOperator, OutboxStore,
    operate::{OperateError, Pause},
};
use outbox_tests::{
    command::{command, finish, outbox, outbox_at},
    database::TestDatabase,
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, Statement};
use serde_json::json;

for_each_database! {
    times_are_read_as_people_write_them,
    words_and_spans_are_read_in_any_spelling,
    a_pattern_pauses_what_it_matches,
    what_a_table_shows_can_be_pasted,
    retiring_one_version_deletes_nothing,
}

async fn times_are_read_as_people_write_them(database: &TestDatabase) {
    delivered_order(&Sql::new(database)).await;
    let again = async |since: &str, more: &[&str]| {
        outbox(
            database,
            &[&["publish-again", "--publication=broker.orders", "--dry-run", "--since", since], more]
                .concat(),
        )
        .await
    };
    for (since, instant) in [
        ("2020-12-01", "2020-12-01 00:00:00 UTC"),
        ("2020-12-01 08:00", "2020-12-01 08:00:00 UTC"),
        ("2020-12-01 09:00:00.123456+01", "2020-12-01 08:00:00 UTC"),
        ("2020-12-01 08:00:00 UTC", "2020-12-01 08:00:00 UTC"),
    ] {
        let answer = again(since, &[]).await.success().out;
        assert!(
            answer.contains("1 event again") && answer.contains(&format!("from {instant} to ")),
            "{answer}"
        );
        let answer =
            outbox(database, &["catch-up", "--handler=mail.confirm-order", "--dry-run", "--since", since])
                .await
                .success()
                .out;
        assert!(answer.contains(&format!("would get 1 event since {instant}")), "{answer}");
    }
    for since in ["01-12-26 08:00:00", "01/12/2026", "2020-12-01 08:00 CST"] {
        again(since, &[]).await.failed(2, "ambiguous");
    }
    // As the database's own client shows it.
    let kind = if database.db.get_database_backend() == sea_orm::DbBackend::MySql { "CHAR" } else { "TEXT" };
    let sql = format!("SELECT CAST(finished_at AS {kind}) FROM outbox");
    let row =
        database.db.query_one_raw(Statement::from_string(database.db.get_database_backend(), sql)).await;
    let copied: String = row.unwrap().unwrap().try_get_by_index(0).unwrap();
    let finished =
        outbox(database, &["show", "1", "--json"]).await.success().json()["row"]["finished_at"].clone();
    assert_eq!(again(&copied, &["--json"]).await.success().json()["since"], finished, "{copied}");
}

async fn words_and_spans_are_read_in_any_spelling(database: &TestDatabase) {
    dead_order(&Sql::new(database), ErrorClass::LeaseExpired).await;
    for (filter, rows) in [
        (["--status", "DEAD"], 1),
        (["--status", "Pending"], 0),
        (["--class", "Lease_Expired"], 1),
        (["--older-than", "3 min"], 0),
        (["--newer-than", "3 min"], 1),
        (["--newer-than", "1h30m"], 1),
    ] {
        let listed = outbox(database, &[&["list", "--json"][..], &filter].concat()).await.success().json();
        assert_eq!(listed["rows"].as_array().unwrap().len(), rows, "{filter:?}");
    }
    outbox(database, &["purge", "--older-than", "1 h 30 min", "--dry-run"]).await.success();
    outbox(database, &["purge", "--older-than", "15M"]).await.failed(2, "a number and a unit");
    outbox(database, &["list", "--status", "DAED"]).await.failed(2, "'DAED'");
    // As it comes from a file of variables.
    let (scheme, rest) = database.url.split_once(':').unwrap();
    outbox_at(&format!("\"{}:{rest}\"\r", scheme.to_uppercase()), &["status"]).await.success();
}

#[outbox_tests::test]
async fn databases_have_several_names() {
    let sql = async |name| finish(command(&["migrate", "sql", name])).await.success().out;
    for (typed, own) in
        [("postgresql", "postgres"), ("PostgreSQL", "postgres"), ("MariaDB", "mysql"), ("sqlite3", "sqlite")]
    {
        assert_eq!(sql(typed).await, sql(own).await, "{typed}");
    }
}

async fn a_pattern_pauses_what_it_matches(database: &TestDatabase) {
    let subject = Sql::new(database);
    let current = async || -> Vec<_> {
        subject.store().control().await.unwrap().pauses.iter().map(|entry| entry.pause.to_string()).collect()
    };
    outbox(database, &["pause", "--event", "orders.*"])
        .await
        .failed(1, "nothing is paused, because no known event matches");
    assert_eq!(current().await, [""; 0]);
    delivered_order(&subject).await;
    let paused = outbox(database, &["pause", "--event", "orders.*"]).await.success().out;
    assert!(
        paused.starts_with("event orders.order-placed is paused") && paused.contains("A new event"),
        "{paused}"
    );
    let paused = outbox(database, &["pause", "--handler", "*", "--json"]).await.success().json();
    assert_eq!(paused["matched"].as_array().unwrap().len(), 2, "{paused}");
    outbox(database, &["resume", "--handler", "mail.*"]).await.success();
    assert_eq!(current().await, ["event orders.order-placed", "handler broker.orders"]);
    outbox(database, &["resume", "--event", "billing.*"]).await.failed(1, "is not paused");
    outbox(database, &["replay", "--event", "orders.*", "--yes"]).await.failed(2, "whole name");
    let refused = subject.store().pause(&Pause::Event("orders.*".into()), "ann", None).await;
    assert!(matches!(refused, Err(OperateError::Pattern { .. })), "{refused:?}");
}

async fn what_a_table_shows_can_be_pasted(database: &TestDatabase) {
    let subject = Sql::new(database);
    delivered_order(&subject).await;
    let shown = outbox(database, &["show", "1"]).await.success().out;
    let value =
        |name: &str| shown.lines().find_map(|line| line.strip_prefix(&format!("{name:13}"))).expect(name);
    for name in ["event", "status", "message"] {
        let listed =
            outbox(database, &["list", "--json", &format!("--{name}"), value(name)]).await.success().json();
        assert_eq!(listed["rows"][0]["id"], json!("1"), "{name}");
    }
    let rest = ["--event", value("event"), "--since", value("stored"), "--dry-run"];
    for start in
        [["publish-again", "--publication=broker.orders"], ["catch-up", "--handler=mail.confirm-order"]]
    {
        let answer = outbox(database, &[&start[..], &rest].concat()).await.success().out;
        assert!(
            answer.contains(" 1 event ") && answer.contains("orders.order-placed in all versions"),
            "{answer}"
        );
    }
    for until in [value("finished"), &value("finished")[..10]] {
        let arguments = [
            "publish-again",
            "--publication=broker.orders",
            "--since=1d",
            "--dry-run",
            "--json",
            "--until",
            until,
        ];
        assert_eq!(outbox(database, &arguments).await.success().json()["count"], json!(1), "{until}");
    }
    for action in ["pause", "resume"] {
        let answer = outbox(database, &[action, "--event", value("event")]).await.success().out;
        assert!(answer.starts_with(&format!("event orders.order-placed is {action}d")), "{answer}");
    }
}

/// It would delete the deliveries of the other versions too.
async fn retiring_one_version_deletes_nothing(database: &TestDatabase) {
    outbox_tests::handed_over::handed_over(database).await;
    let before = database.count("outbox_deliveries").await;
    let refused =
        outbox(database, &["retire", "fax.send", "--event", "orders.order-placed.v1", "--yes"]).await;
    refused.failed(1, "did you mean \"orders.order-placed\"");
    assert_eq!(database.count("outbox_deliveries").await, before);
}
