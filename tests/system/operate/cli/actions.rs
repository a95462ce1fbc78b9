use super::{backdate, dead_order, delivered_order, execute, expire_leases};
use outbox_cli::{Console, Exit};
use outbox_core::{
    ErrorClass, OutboxStore,
    operate::Pause,
    spi::{AttemptOutcome, Transition},
};
use outbox_tests::{
    command::{command, finish, outbox},
    conformance::{claim, mark},
    database::{TestDatabase, connect},
    events::{placed, placed_many},
    for_each_database,
    running::run_program,
    subject::{Sql, Subject},
};
use sea_orm::ConnectionTrait;
use serde_json::json;
use std::{
    io::{BufReader, Read, Write},
    sync::{Arc, Mutex},
    time::Duration,
};

for_each_database! {
    only_rows_with_an_expired_lease_are_released,
    skip_needs_a_confirmation,
    a_row_that_was_refused_at_the_prompt_stays_as_it_is on [sqlite], // The database makes no difference.
    at_a_terminal_only_yes_confirms,
    retry_now_ends_a_backoff,
    purge_shows_what_it_deletes_and_needs_a_confirmation,
    a_purge_waits_for_another_one,
    pause_and_resume,
    pausing_an_unknown_name_prints_a_warning,
    a_program_that_was_removed_is_forgotten,
    a_closed_pipe_is_not_a_failure,
    doctor_fails_if_it_finds_problems,
}

async fn only_rows_with_an_expired_lease_are_released(database: &TestDatabase) {
    let subject = Sql::new(database);
    let envelope = placed(1);
    let id = subject.append(std::slice::from_ref(&envelope)).await[0].to_string();
    claim(&subject, 1, None).await;
    let before = subject.row(&envelope).await;
    outbox(database, &["release", &id, "--yes"]).await.failed(1, "its lease has not expired");
    assert_eq!(subject.row(&envelope).await, before);
    expire_leases(database).await;
    let refused = outbox(database, &["release", &id]).await.failed(1, "nothing was changed");
    assert!(refused.err.contains("orders.order-placed.v1") && refused.err.contains("--yes"), "{refused:?}");
    assert!(subject.row(&envelope).await.lease.is_some());
    let released = outbox(database, &["release", &id, "--yes"]).await.success();
    assert_eq!(released.out, format!("{id}: released\n"));
    assert_eq!(subject.row(&envelope).await.lease, None);
}

async fn skip_needs_a_confirmation(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = dead_order(&subject, ErrorClass::Terminal).await;
    let refused = outbox(database, &["skip", &id]).await.failed(1, "nothing was changed");
    assert!(refused.err.contains("no such shop"), "it shows what would be skipped: {refused:?}");
    assert_eq!(database.count("outbox WHERE resolved_at IS NULL").await, 1);
    outbox(database, &["skip", "99", "--yes"]).await.failed(1, "outbox row 99 not found");
    let skipped =
        outbox(database, &["skip", &id, "99", "--by", "ann", "--reason", "shop is gone", "--yes", "--json"])
            .await;
    assert_eq!(skipped.code, Some(1), "one of two was refused: {skipped:?}");
    let results = &skipped.json()["results"];
    assert_eq!((&results[0]["id"], &results[0]["done"]), (&json!(id), &json!(true)));
    assert_eq!((&results[1]["id"], &results[1]["done"]), (&json!("99"), &json!(false)));
    let row = &outbox(database, &["show", &id, "--json"]).await.success().json()["row"];
    assert_eq!((&row["operated_by"], &row["operator_reason"]), (&json!("ann"), &json!("shop is gone")));
    let listed = outbox(database, &["list", "--skipped"]).await.success().out;
    assert!(listed.contains("ann") && listed.contains("shop is gone"), "{listed}");
    outbox(database, &["skip", &id, "--yes"]).await.failed(1, "already resolved");
    delivered_order(&subject).await;
    let healthy = subject.append(&[placed(2)]).await[0].to_string();
    outbox(database, &["skip", &id, &healthy]).await.failed(1, "running relays will deliver 1 of these rows");
}

/// A stream that captures its output.
#[derive(Clone, Default)]
struct Captured(Arc<Mutex<Vec<u8>>>);

impl Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

async fn at_a_terminal(
    database: &TestDatabase,
    arguments: &[&str],
    answer: impl Read + Send + 'static,
) -> (Exit, String) {
    let (out, err) = (Captured::default(), Captured::default());
    let input = Box::new(BufReader::new(answer));
    let mut console = Console::new(input, Box::new(out), Box::new(err.clone()), true);
    let arguments = [&["outbox", "--database-url", &*database.url], arguments].concat();
    let exit = outbox_cli::run(arguments, &mut console).await;
    let printed = String::from_utf8(err.0.lock().unwrap().clone()).unwrap();
    (exit, printed)
}

async fn at_a_terminal_only_yes_confirms(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = dead_order(&subject, ErrorClass::Terminal).await;
    for answer in ["", "y\n", "no\n", "YES\n"] {
        let (exit, printed) = at_a_terminal(database, &["skip", &id, "--by", "ann"], answer.as_bytes()).await;
        assert_eq!(exit, Exit::Refused, "{answer:?}: {printed}");
        assert!(printed.contains("no such shop") && printed.contains("Type yes to continue: "), "{printed}");
    }
    assert_eq!(database.count("outbox WHERE resolved_at IS NULL").await, 1);
    let (exit, printed) = at_a_terminal(database, &["skip", &id, "--by", "ann"], "yes\n".as_bytes()).await;
    assert_eq!(exit, Exit::Success, "{printed}");
    assert_eq!(database.count("outbox WHERE resolved_at IS NULL").await, 0);
}

/// An operator's "yes", before which the claimed rows of the database at this URL become uncertain dead letters.
struct SlowYes(String);

impl Read for SlowYes {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let end = "UPDATE outbox SET status = 'dead', error_class = 'uncertain', finished_at = created_at, lease_token = NULL,
            lease_expires_at = NULL WHERE status = 'claimed'";
        let url = self.0.clone();
        let change = async move { connect(&url, 1).await.execute_unprepared(end).await.unwrap() };
        std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(change)).join().unwrap();
        "yes\n".as_bytes().read(buffer)
    }
}

/// The calls of such a row weren't listed.
async fn a_row_that_was_refused_at_the_prompt_stays_as_it_is(database: &TestDatabase) {
    let subject = Sql::new(database);
    for command in ["skip", "process-again"] {
        let dead = dead_order(&subject, ErrorClass::Terminal).await;
        let running = subject.append(&[placed(1)]).await[0].to_string();
        claim(&subject, 1, None).await;
        let arguments = [command, &running, &dead, "--by", "ann"];
        let (exit, printed) = at_a_terminal(database, &arguments, SlowYes(database.url.clone())).await;
        let open = |id| format!("outbox WHERE id = {id} AND status = 'dead' AND resolved_at IS NULL");
        let counts = [database.count(&open(&running)).await, database.count(&open(&dead)).await];
        assert_eq!((exit, counts), (Exit::Refused, [1, 0]), "{command}: {printed}");
    }
}

async fn retry_now_ends_a_backoff(database: &TestDatabase) {
    let subject = Sql::new(database);
    let id = subject.append(&[placed(1)]).await[0].to_string();
    let (token, rows) = claim(&subject, 1, None).await;
    let later = Transition::Retry { delay: Duration::from_hours(1), outcome: AttemptOutcome::default() };
    mark(&subject, token, &rows, &later, None).await;
    assert_eq!(claim(&subject, 1, None).await.1, []);
    outbox(database, &["retry-now", &id]).await.success();
    assert_eq!(claim(&subject, 1, None).await.1.len(), 1);
    outbox(database, &["retry-now", &id]).await.failed(1, "already trying it");
}

async fn purge_shows_what_it_deletes_and_needs_a_confirmation(database: &TestDatabase) {
    let subject = Sql::new(database);
    dead_order(&subject, ErrorClass::Terminal).await;
    let skipped = dead_order(&subject, ErrorClass::Terminal).await;
    outbox(database, &["skip", &skipped, "--yes"]).await.success();
    subject.append(&placed_many(3)).await;
    let (token, rows) = claim(&subject, 3, None).await;
    mark(&subject, token, &rows, &Transition::Dispatched, None).await;
    let nothing = outbox(database, &["purge", "--older-than", "7d", "--dry-run"]).await.success();
    assert!(nothing.out.starts_with("would delete 0 dispatched rows"), "{nothing:?}");
    backdate(database).await;
    outbox(database, &["purge", "--older-than", "7d"]).await.failed(1, "This deletes 3 dispatched rows");
    assert_eq!(database.count("outbox").await, 5);
    for (what, n, left) in [(None, 3, 2), (Some("--resolved"), 1, 1), (Some("--history"), 1, 1)] {
        let purge =
            |last: &'static str| ["purge", "--older-than", "7d", "--json", last].into_iter().chain(what);
        let dry = outbox(database, &purge("--dry-run").collect::<Vec<_>>()).await.success().json();
        assert_eq!(dry, json!({ "dry_run": true, "count": n }), "{what:?}");
        let done = outbox(database, &purge("--yes").collect::<Vec<_>>()).await.success().json();
        assert_eq!(done, json!({ "dry_run": false, "count": n }), "{what:?}");
        assert_eq!(database.count("outbox").await, left);
    }
    assert_eq!(database.count("outbox WHERE status = 'dead'").await, 1, "unresolved dead letters stay");
    assert_eq!(database.count("outbox_attempts").await, 1, "as does their history");
}

async fn a_purge_waits_for_another_one(database: &TestDatabase) {
    // A purge doesn't find this row while another one has locked it.
    execute(database, "DELETE FROM outbox_control WHERE kind = 'lock'").await;
    let mut purge = std::pin::pin!(outbox(database, &["purge", "--older-than", "7d", "--yes"]));
    let ended = tokio::time::timeout(Duration::from_millis(500), &mut purge).await;
    assert!(ended.is_err(), "{ended:?}");
    execute(database, "INSERT INTO outbox_control (kind, name) VALUES ('lock', 'purge')").await;
    purge.await.success();
}

async fn pause_and_resume(database: &TestDatabase) {
    let store = Sql::new(database).store().clone();
    outbox(database, &["pause", "--all"]).await.failed(1, "add --yes");
    assert_eq!(store.control().await.unwrap().pauses, []);
    for (flags, pause) in [
        (&["--all"][..], Pause::All),
        (&["--event", "orders.order-placed"], Pause::Event("orders.order-placed".into())),
        (&["--handler", "mail.confirm"], Pause::Handler("mail.confirm".into())),
    ] {
        let with = |verb: &'static str, more: &[&'static str]| [&[verb], flags, more].concat();
        outbox(database, &with("pause", &["--by", "ann", "--reason", "a flood", "--yes"])).await.success();
        let [entry] = &store.control().await.unwrap().pauses[..] else { panic!("one pause") };
        assert_eq!((&entry.pause, &*entry.by, entry.reason.as_deref()), (&pause, "ann", Some("a flood")));
        let status = outbox(database, &["status"]).await.success();
        assert!(status.out.contains(&pause.to_string()) && status.out.contains("a flood"), "{status:?}");
        outbox(database, &with("resume", &[])).await.success();
        outbox(database, &with("resume", &[])).await.failed(1, "is not paused");
    }
    outbox(database, &["pause", "--handler", "mail.confirm"]).await.success();
    outbox(database, &["resume", "--all"]).await.failed(1, "one by one: handler mail.confirm");
    outbox(database, &["pause"]).await.failed(2, "--all");
}

async fn pausing_an_unknown_name_prints_a_warning(database: &TestDatabase) {
    let handlers =
        [(outbox_core::EventName::new("orders.order-placed", 1), ["mail.confirm".to_owned()].into())].into();
    let lasts = Duration::from_hours(1);
    let announcement = outbox_core::spi::Announcement {
        schedules: &[],
        program: "tests",
        relay: "one",
        handlers: &handlers,
        publications: &[],
        proceed: &[],
        lasts,
        is_new: true,
    };
    Sql::new(database).store().announce(&announcement).await.unwrap();
    for (flag, name, is_known) in [
        ("--handler", "mail.confirm", true),
        ("--handler", "mail.confrim", false),
        ("--event", "orders.order-placed", true),
        ("--event", "orders.order", false),
        ("--event", "OrderPlaced", false),
    ] {
        let paused = outbox(database, &["pause", flag, name]).await.success();
        assert_eq!(!paused.out.contains("no live relay has this name"), is_known, "{paused:?}");
        let paused = outbox(database, &["pause", flag, name, "--json"]).await.success().json();
        assert_eq!(paused["is_known"], json!(is_known), "{paused}");
    }
}

async fn a_program_that_was_removed_is_forgotten(database: &TestDatabase) {
    let subject = Sql::new(database);
    run_program(subject.store(), "worker", "search.index").await;
    assert_eq!(subject.store().control().await.unwrap().away().count(), 1);
    outbox(database, &["forget", "wroker"]).await.failed(1, "did you mean \"worker\"?");
    outbox(database, &["forget", "worker", "--yes"]).await.failed(1, "only worker has search.index;");
    assert_eq!(subject.store().control().await.unwrap().subscribed().count(), 1);
    outbox(database, &["forget", "worker", "--retire"]).await.success();
    assert_eq!(subject.store().control().await.unwrap().away().count(), 0);
    outbox(database, &["forget", "worker"]).await.failed(1, "no relay of a program \"worker\" has run");
}

async fn a_closed_pipe_is_not_a_failure(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(100)).await;
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = command(&["list"]);
    command.env("DATABASE_URL", &database.url).stdout(writer);
    let child = command.stderr(std::process::Stdio::piped()).spawn().unwrap();
    drop(command);
    let output =
        tokio::time::timeout(outbox_tests::wait::TIMEOUT, child.wait_with_output()).await.unwrap().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), &*errors), (Some(0), ""));
}

async fn doctor_fails_if_it_finds_problems(database: &TestDatabase) {
    let healthy = outbox(database, &["doctor", "--long-transaction", "7d"]).await.success();
    assert!(healthy.out.ends_with("no problems found\n") && healthy.out.contains("checked: "), "{healthy:?}");
    let json = outbox(database, &["doctor", "--json", "--long-transaction", "7d"]).await.success().json();
    assert_eq!(json["findings"], json!([]));
    Sql::new(database).append(&placed_many(1)).await;
    let found =
        outbox(database, &["doctor", "--long-transaction", "7d"]).await.failed(1, "error[no-relay]: ");
    assert!(found.out.contains("impact: ") && found.out.contains("fix: "), "{found:?}");
    let json = outbox(database, &["doctor", "--json", "--long-transaction", "7d"])
        .await
        .failed(1, "no-relay")
        .json();
    let finding = &json["findings"][0];
    assert_eq!((&finding["severity"], &finding["code"]), (&json!("error"), &json!("no-relay")));
    let without = finish(command(&["doctor"])).await;
    without.failed(2, "DATABASE_URL");
}
