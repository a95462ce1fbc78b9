use super::{backdate, dead_order, delivered_order, execute, expire_leases};
use axum::{body::Body, extract::Request, http::StatusCode};
use outbox_core::ErrorClass;
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::{outbox, outbox_at},
    conformance::claim,
    database::{Backend, TestDatabase, connect},
    events::placed,
    for_each_database,
    logins::{Logins, unique_prefix},
    running::run_program,
    subject::{Sql, Subject},
};
use outbox_web::{Console, Operator};
use tower::ServiceExt;

for_each_database! {
    a_viewer_reads_everything_and_changes_nothing,
    an_operator_may_run_every_command on [postgres, mysql], // SQLite has no logins.
    tables_with_a_prefix_in_a_schema_have_their_own_roles on [postgres, mysql], // SQLite has no logins.
}

const SINCE: [&str; 4] = ["--publication", "broker.orders", "--since", "2020-01-01 00:00:00"];

async fn a_viewer_reads_everything_and_changes_nothing(database: &TestDatabase) {
    let id = dead_order(&Sql::new(database), ErrorClass::Timeout).await;
    delivered_order(&Sql::new(database)).await;
    let is_sqlite = database.backend == Backend::Sqlite;
    let logins = if is_sqlite { None } else { Some(Logins::create(database).await) };
    let read_only = || database.url.replace("mode=rwc", "mode=ro");
    let url = logins.as_ref().map_or_else(read_only, |logins| logins.url("viewer"));
    for arguments in [
        &["status"][..],
        &["events"],
        &["handlers"],
        &["catch-up", "--handler", "broker.orders", "--since", "1d", "--dry-run"],
        &["list", "--payload"],
        &["show", &id, "--payload"],
        &["replay", "--all", "--dry-run"],
        &[&["publish-again", "--dry-run"], &SINCE[..]].concat(),
        &["purge", "--older-than", "0s", "--dry-run"],
        &["purge", "--older-than", "0s", "--dry-run", "--resolved"],
        &["purge", "--older-than", "0s", "--dry-run", "--history"],
        &["migrate", "status"],
    ] {
        outbox_at(&url, arguments).await.success();
    }
    let doctor = outbox_at(&url, &["doctor"]).await.failed(1, "dead-letters");
    let skipped = if is_sqlite { "not checked: the log" } else { "not checked: long transactions" };
    let all = doctor.out.lines().filter(|line| line.starts_with("not checked"));
    assert_eq!(all.filter(|line| !line.starts_with(skipped)).count(), 0, "{doctor:?}");
    let refused = outbox_at(&url, &["replay", &id, &id]).await.failed(3, "docs/grants.sql");
    assert_eq!(refused.out.matches(": failed: ").count(), 1, "nothing follows an error: {refused:?}");
    outbox_at(&url, &["pause", "--all", "--yes"]).await.failed(3, "docs/grants.sql");

    let db = connect(&url, 2).await;
    let eve = Operator::new("eve").may_see_payloads(true);
    let console = Console::new(SeaOrmStore::new(db.clone())).into_router();
    for path in ["", "events", "keys", "relays", "doctor", "find?q=x", "settings"]
        .map(str::to_owned)
        .into_iter()
        .chain([format!("events/{id}?show=payload"), format!("events/{id}/payload")])
    {
        let request = Request::get(format!("/{path}")).extension(eve.clone()).body(Body::empty()).unwrap();
        assert_eq!(console.clone().oneshot(request).await.unwrap().status(), StatusCode::OK, "{path}");
    }
    drop(console);
    db.close().await.unwrap();
    if let Some(logins) = logins {
        logins.drop().await;
    }
}

async fn an_operator_may_run_every_command(database: &TestDatabase) {
    let subject = Sql::new(database);
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(dead_order(&subject, ErrorClass::Timeout).await);
    }
    delivered_order(&subject).await;
    run_program(subject.store(), "worker", "search.index").await;
    let lost = subject.append(&[placed(1)]).await[0].to_string();
    claim(&subject, 1, None).await;
    expire_leases(database).await;
    let logins = Logins::create(database).await;
    let url = logins.url("operator");
    let again = [&["publish-again", "--yes"], &SINCE[..]].concat();
    let catch_up = ["catch-up", "--handler", "mail.confirm-order", "--since", "1d", "--repeat", "--yes"];
    for arguments in [
        &["replay", &ids[0]][..],
        &["process-again", &ids[1], "--yes"],
        &["skip", &ids[2], "--yes"],
        &["release", &lost, "--yes"],
        &["retry-now", &lost],
    ] {
        outbox_at(&url, arguments).await.success();
    }
    outbox_at(&url, &again).await.failed(1, "events published again: 1; left out");
    for arguments in [
        &["pause", "--all", "--yes"][..],
        &["resume", "--all"],
        &["retire", "search.index", "--yes"],
        &["forget", "worker"],
        &["skip", "--handler", "broker.orders", "--live", "--yes"],
    ] {
        outbox_at(&url, arguments).await.success();
    }
    outbox_at(&url, &catch_up).await.failed(1, "left out, although still kept");
    backdate(database).await;
    for what in [&[][..], &["--resolved"], &["--history"]] {
        outbox_at(&url, &[&["purge", "--older-than", "1d", "--yes"], what].concat()).await.success();
    }
    assert_eq!(database.count("outbox WHERE resolved_at IS NOT NULL").await, 0);
    logins.drop().await;
}

async fn tables_with_a_prefix_in_a_schema_have_their_own_roles(database: &TestDatabase) {
    let schema = match database.backend {
        Backend::Sqlite => unreachable!(),
        Backend::Postgres => "billing",
        Backend::MySql => database.url.rsplit_once('/').unwrap().1,
    };
    execute(database, &format!("CREATE SCHEMA IF NOT EXISTS {schema}")).await;
    let prefix = unique_prefix(database);
    let names = ["--schema", schema, "--prefix", &prefix];
    outbox(database, &[&["migrate", "up"], &names[..]].concat()).await.success();
    let logins = Logins::for_other_tables(database, schema).await;
    for (role, command) in
        [("viewer", "status"), ("viewer", "migrate status"), ("operator", "pause --all --yes")]
    {
        let words: Vec<_> = command.split(' ').chain(names).collect();
        outbox_at(&logins.url(role), &words).await.success();
    }
    logins.drop().await;
}
