use super::{announce, codes, look, of_code, only, years_ahead};
use outbox_core::{
    Envelope, ErrorClass, MessageId, OutboxEvent, OutboxOperator, OutboxStore, RowId, Scheduled,
    operate::{Pause, Progress},
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_seaorm::doctor::{DoctorOptions, Severity};
use outbox_tests::{
    conformance::{self, BESIDE, When, at, claim, mark, request},
    database::TestDatabase,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    running::run_program,
    subject::{Sql, Subject},
};

for_each_database! {
    waiting_rows_without_a_live_relay_are_reported,
    rows_that_stay_due_despite_live_relays_are_reported,
    an_old_failure_is_not_the_reason_why_rows_wait,
    events_that_no_live_relay_reads_are_reported,
    relays_with_different_handlers_for_one_event_are_reported,
    dead_letters_are_reported_until_they_are_replayed_or_skipped,
    blocked_keys_are_reported_together_with_one_command,
    expired_leases_are_reported_with_a_command_that_releases_them,
    pauses_are_reported_with_operator_and_time,
}

fn dead(class: ErrorClass) -> Transition {
    let failed = FailedAttempt { handler: None, class, error: "no".into() };
    Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]))
}

async fn dead_letter(subject: &Sql, class: ErrorClass) -> RowId {
    let id = subject.append(&[placed(1)]).await[0];
    let (token, rows) = claim(subject, 1, at(0)).await;
    mark(subject, token, &rows, &dead(class), at(0)).await;
    id
}

async fn waiting_rows_without_a_live_relay_are_reported(database: &TestDatabase) {
    let subject = Sql::new(database);
    let later = Scheduled::at(at(86_400).unwrap(), OrderPlaced { order_id: 1, total_cents: 1 });
    subject.append(&[Envelope::new(&later).unwrap()]).await;
    assert_eq!(look(database, &years_ahead()).at(0).await.findings, [], "nothing is due");
    subject.append(&placed_many(2)).await;
    let diagnosis = look(database, &years_ahead()).at(0).await;
    let finding = only(&diagnosis, "no-relay");
    assert_eq!((finding.severity, &*finding.what), (Severity::Error, "no relay is running; rows waiting: 2"));
    announce(database, "one", &["a.b"], &[]).await;
    assert_eq!(look(database, &years_ahead()).at(0).await.findings, []);
    // The announcement is valid for a year.
    assert_eq!(codes(&look(database, &years_ahead()).at(2 * 365 * 86_400).await), ["no-relay"]);
}

/// Options with the default delay of late rows.
fn minutes() -> DoctorOptions {
    let mut options = years_ahead();
    options.late = DoctorOptions::default().late;
    options
}

async fn rows_that_stay_due_despite_live_relays_are_reported(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    subject.append(&placed_many(2)).await;
    let later = Transition::Retry { delay: std::time::Duration::ZERO, outcome: AttemptOutcome::default() };
    let (token, rows) = claim(&subject, 2, at(0)).await;
    mark(&subject, token, &rows, &later, at(0)).await;
    assert_eq!(look(database, &minutes()).at(60).await.findings, [], "a minute is allowed");
    let diagnosis = look(database, &minutes()).at(61).await;
    let finding = only(&diagnosis, "late");
    assert_eq!(
        finding.what,
        "rows of orders.order-placed.v1 due since 2040-01-01 00:00:00 UTC: 2; running relays: 1"
    );
    assert!(finding.fix.starts_with("check the logs of the relays"), "no relay claims them: {finding:?}");
    let (token, rows) = claim(&subject, 1, at(0)).await;
    let error = "no connection to the broker".to_owned();
    let handler = Some("orders.publish".to_owned());
    let failed = FailedAttempt { handler, class: ErrorClass::Unavailable, error };
    let outcome = AttemptOutcome::new(Progress::new(), vec![failed]);
    mark(&subject, token, &rows, &Transition::Wait { delay: std::time::Duration::ZERO, outcome }, at(0))
        .await;
    let diagnosis = look(database, &minutes()).at(61).await;
    let finding = only(&diagnosis, "late");
    assert!(
        finding.what.ends_with("; last error: orders.publish: no connection to the broker"),
        "{finding:?}"
    );
    assert!(finding.fix.starts_with("fix what the error names"), "a restart doesn't help: {finding:?}");
    subject.store().pause(&Pause::Event(OrderPlaced::EVENT_TYPE.into()), "ann", None).await.unwrap();
    assert_eq!(codes(&look(database, &minutes()).at(301).await), ["paused"], "paused rows are not late");
}

async fn an_old_failure_is_not_the_reason_why_rows_wait(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    subject.append(&[placed(1)]).await;
    let (class, error) = (ErrorClass::Transient, "no answer".to_owned());
    let failed = FailedAttempt { handler: Some("a.b".to_owned()), class, error };
    let outcome = AttemptOutcome::new(Progress::new(), vec![failed]);
    let (token, rows) = claim(&subject, 1, at(0)).await;
    mark(&subject, token, &rows, &Transition::Retry { delay: std::time::Duration::ZERO, outcome }, at(0))
        .await;
    assert_eq!(
        codes(&look(database, &minutes()).at(119).await),
        ["handler-failing"],
        "it may wait for the handler"
    );
    let diagnosis = look(database, &minutes()).at(120).await;
    let late = of_code(&diagnosis, "late");
    assert!(late[0].fix.starts_with("check the logs of the relays"), "{late:?}");
}

async fn events_that_no_live_relay_reads_are_reported(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    let next = Envelope::stored(MessageId::new(), OrderPlaced::EVENT_TYPE.into(), 2, "{}".into());
    subject.append(&[next]).await;
    let diagnosis = look(database, &years_ahead()).at(1_000).await;
    let finding = only(&diagnosis, "event-unroutable");
    assert_eq!(finding.what, "no running relay handles orders.order-placed.v2; rows waiting: 1");
    assert!(finding.fix.ends_with("`outbox list --live --event orders.order-placed.v2`"), "{finding:?}");
    run_program(subject.store(), "old worker", "search.index").await;
    subject.append(&[placed(1)]).await;
    let diagnosis = look(database, &years_ahead()).at(1_000).await;
    let [first, _] = &diagnosis.findings[..] else { panic!("{diagnosis:?}") };
    assert_eq!(first.what, "no running relay has all handlers of orders.order-placed.v1; rows waiting: 1");
    assert!(first.fix.contains("`outbox forget 'old worker'`"), "{first:?}");
    assert_eq!(database.count("outbox WHERE attempts > 0").await, 0);
}

async fn relays_with_different_handlers_for_one_event_are_reported(database: &TestDatabase) {
    announce(database, "one", &["a.b"], &[]).await;
    announce(database, "two", &["a.b", "a.c"], &[]).await;
    let diagnosis = look(database, &years_ahead()).at(0).await;
    let finding = only(&diagnosis, "handlers-differ");
    assert_eq!(finding.severity, Severity::Warning);
    assert_eq!(
        finding.what,
        "orders.order-placed.v1 has different handlers: [a.b] in relay one, [a.b, a.c] in relay two"
    );
    announce(database, "two", &["a.c"], &[]).await;
    let diagnosis = look(database, &years_ahead()).at(0).await;
    assert!(only(&diagnosis, "handlers-differ").why.contains("hands the others over"), "none has both");
    announce(database, "two", &["a.b"], &[OrderPlaced::EVENT_TYPE]).await;
    let diagnosis = look(database, &years_ahead()).at(0).await;
    assert_eq!(
        only(&diagnosis, "on-dead-differs").what,
        "orders.order-placed.v1 has `on_dead = proceed` in relay two but not in relay one"
    );
    announce(database, "two", &["a.b"], &[]).await;
    assert_eq!(look(database, &years_ahead()).at(0).await.findings, []);
}

async fn dead_letters_are_reported_until_they_are_replayed_or_skipped(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    let first = dead_letter(&subject, ErrorClass::Timeout).await;
    let second = dead_letter(&subject, ErrorClass::Terminal).await;
    dead_letter(&subject, ErrorClass::Terminal).await;
    let diagnosis = look(database, &years_ahead()).at(0).await;
    assert_eq!(codes(&diagnosis), ["dead-letters", "dead-letters"]);
    let messages: Vec<_> = diagnosis.findings.iter().map(|finding| &*finding.what).collect();
    assert!(
        messages
            .iter()
            .any(|message| message.starts_with("dead letters of orders.order-placed.v1, class terminal: 2;"))
    );
    assert!(
        messages
            .iter()
            .any(|message| message.starts_with("dead letters of orders.order-placed.v1, class timeout: 1;"))
    );
    assert!(
        diagnosis.findings.iter().any(|finding| finding
            .fix
            .contains("outbox replay --event orders.order-placed.v1 --class timeout")),
        "{diagnosis:?}"
    );
    let classes: Vec<_> = diagnosis.findings.iter().map(|finding| finding.subject.class).collect();
    assert_eq!(classes, [Some(ErrorClass::Terminal), Some(ErrorClass::Timeout)]);
    subject.store().replay(first, "ann", None).await.unwrap();
    subject.store().skip(second, "ann", None).at(0).await.unwrap();
    let diagnosis = look(database, &years_ahead()).at(0).await;
    assert!(only(&diagnosis, "dead-letters").what.contains("class terminal: 1;"), "{diagnosis:?}");
    dead_letter(&subject, ErrorClass::Uncertain).await;
    let diagnosis = look(database, &years_ahead()).at(0).await;
    let checked =
        diagnosis.findings.iter().filter(|finding| finding.fix.contains("check in the other system"));
    let classes: Vec<_> = checked.map(|finding| finding.subject.class).collect();
    assert_eq!(classes, [Some(ErrorClass::Uncertain)]);
}

async fn blocked_keys_are_reported_together_with_one_command(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    let rows = [(1, "k"), (2, "k"), (3, "l"), (4, "l"), (5, "alone")];
    let ids = subject.append(&rows.map(|(n, key)| placed(n).with_ordering_key(key))).await;
    let claim = request(3);
    let heads = subject.store().claim_ordered(&claim, BESIDE).at(0).await.unwrap().rows;
    assert_eq!(conformance::ids(&heads), [ids[0], ids[2], ids[4]]);
    mark(&subject, claim.token, &heads, &dead(ErrorClass::Terminal), at(0)).await;
    let diagnosis = look(database, &years_ahead()).at(10).await;
    assert_eq!(codes(&diagnosis), ["key-blocked", "dead-letters"], "errors come first");
    let finding = of_code(&diagnosis, "key-blocked")[0];
    assert_eq!(
        finding.what,
        format!(
            "dead letters of orders.order-placed.v1 block ordering keys since 2040-01-01 00:00:00 UTC: \
             \"=k\" (row {}), \"=l\" (row {}); rows waiting: 2",
            ids[0], ids[2]
        )
    );
    assert!(finding.fix.contains(&format!("`outbox skip {} {} --reason", ids[0], ids[2])), "{finding:?}");
    assert_eq!(
        (&finding.subject.event, &*finding.subject.rows),
        (&Some(OrderPlaced::NAME), &[ids[0], ids[2]][..])
    );
    for id in [ids[0], ids[4]] {
        subject.store().skip(id, "ann", None).at(10).await.unwrap();
    }
    subject.store().replay(ids[2], "ann", None).await.unwrap();
    assert_eq!(look(database, &years_ahead()).at(10).await.findings, [], "a replay needs no second one");
}

async fn expired_leases_are_reported_with_a_command_that_releases_them(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    let ids = subject.append(&placed_many(2)).await;
    claim(&subject, 2, at(0)).await;
    assert_eq!(
        look(database, &years_ahead()).at(119).await.findings,
        [],
        "one minute for the lease, one for the recovery"
    );
    let diagnosis = look(database, &years_ahead()).at(120).await;
    let finding = only(&diagnosis, "orphan-leases");
    assert_eq!(
        finding.what,
        "rows of orders.order-placed.v1 with an expired lease: 2; the first was left by relay relay-1 at 2040-01-01 00:01:00 UTC"
    );
    assert!(finding.fix.ends_with(&format!("`outbox release {} {}`", ids[0], ids[1])), "{finding:?}");
    for id in ids {
        subject.store().release(id).at(120).await.unwrap();
    }
    assert_eq!(look(database, &years_ahead()).at(120).await.findings, []);
}

async fn pauses_are_reported_with_operator_and_time(database: &TestDatabase) {
    let store = Sql::new(database).store().clone();
    for (pause, flag) in [
        (Pause::All, "--all"),
        (Pause::Event("a.b".into()), "--event a.b"),
        (Pause::Handler("c.d".into()), "--handler c.d"),
    ] {
        store.pause(&pause, "ann", Some("the shop is shut")).await.unwrap();
        let diagnosis = look(database, &years_ahead()).at(0).await;
        let finding = only(&diagnosis, "paused");
        assert!(finding.what.starts_with(&format!("{pause} has been paused since 20")), "{finding:?}");
        assert!(finding.what.ends_with("by ann: the shop is shut"), "{finding:?}");
        assert_eq!(finding.fix, format!("outbox resume {flag}"));
        assert_eq!(finding.subject.pause.as_ref(), Some(&pause));
        store.resume(&pause).await.unwrap();
    }
}
