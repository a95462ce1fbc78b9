use super::{codes, execute, look, of_code};
use chrono::{TimeDelta, Utc};
use outbox_core::{OutboxOperator, RowId, operate::Pause};
use outbox_seaorm::{
    SeaOrmStore,
    doctor::{Diagnosis, DoctorOptions, Severity},
};
use outbox_tests::{
    command::outbox,
    conformance::When,
    database::TestDatabase,
    for_each_database,
    handed_over::{announce, deliveries, handed_over},
};
use std::time::Duration;

for_each_database! {
    a_missing_handler_is_a_warning_at_first_and_then_an_error,
    a_handler_that_does_not_read_the_version_of_its_deliveries_is_reported,
    late_deliveries_are_reported_with_their_handler_unless_it_is_paused,
    an_expired_lease_of_a_delivery_is_reported_with_its_id,
    deliveries_of_an_event_that_was_deleted_by_hand_are_reported_with_a_fix,
}

async fn after(database: &TestDatabase, minutes: i64) -> Diagnosis {
    let mut options = DoctorOptions::default();
    let now = (minutes > 0).then(|| Utc::now() + TimeDelta::minutes(minutes));
    (options.clock_skew, options.long_transaction) = (Duration::from_hours(24), Duration::from_hours(24));
    look(database, &options).when(now).await
}

/// The commands and statements in a text.
fn quoted(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

async fn a_missing_handler_is_a_warning_at_first_and_then_an_error(database: &TestDatabase) {
    handed_over(database).await;
    assert_eq!(of_code(&after(database, 0).await, "handler-missing")[0].severity, Severity::Warning);
    let diagnosis = after(database, 150).await;
    assert_eq!(codes(&diagnosis), ["handler-missing", "dead-letters"]);
    let finding = &diagnosis.findings[0];
    assert_eq!(
        (finding.severity, &*finding.what, &*finding.fix),
        (
            Severity::Error,
            "no running relay has handler fax.send (last seen 2 h 30 min ago, registered by office on web-3); 3 events wait for it",
            "start it, or add `.retired(\"fax.send\")`, or run `outbox retire fax.send`"
        )
    );
    SeaOrmStore::new(database.db.clone()).retire("fax.send", None, "ann").await.unwrap();
    assert_eq!(codes(&after(database, 150).await), ["dead-letters"]);
}

async fn a_handler_that_does_not_read_the_version_of_its_deliveries_is_reported(database: &TestDatabase) {
    handed_over(database).await;
    announce(database, "shop-1", &["ledger.book", "mail.old", "fax.send"]).await;
    execute(&database.db, "UPDATE outbox_deliveries SET event_version = 2 WHERE finished_at IS NULL").await;
    let diagnosis = after(database, 11).await;
    assert_eq!(codes(&diagnosis), ["handler-missing", "dead-letters"]);
    let finding = &diagnosis.findings[0];
    assert_eq!(
        finding.what,
        "no running relay has handler fax.send for orders.order-placed.v2; 3 events wait for it"
    );
    let skip: Vec<_> = quoted(&finding.fix)[0].split(' ').skip(1).chain(["--yes"]).collect();
    outbox(database, &skip).await.success();
    assert_eq!(codes(&after(database, 11).await), ["dead-letters"]);
}

async fn late_deliveries_are_reported_with_their_handler_unless_it_is_paused(database: &TestDatabase) {
    handed_over(database).await;
    announce(database, "shop-1", &["ledger.book", "mail.old", "fax.send"]).await;
    let diagnosis = after(database, 11).await;
    let late = &of_code(&diagnosis, "late")[0].what;
    assert!(late.starts_with("rows of orders.order-placed.v1 for fax.send due since"), "{late}");
    SeaOrmStore::new(database.db.clone())
        .pause(&Pause::Handler("fax.send".into()), "ann", None)
        .await
        .unwrap();
    assert_eq!(codes(&after(database, 11).await), ["paused", "dead-letters"]);
}

async fn an_expired_lease_of_a_delivery_is_reported_with_its_id(database: &TestDatabase) {
    handed_over(database).await;
    let id = deliveries(database, "fax.send").await.remove(0);
    let claim =
        "status = 'claimed', claimed_by = 'gone', lease_token = message_id, lease_expires_at = created_at";
    execute(&database.db, &format!("UPDATE outbox_deliveries SET {claim} WHERE id = {}", &id[1..])).await;
    let diagnosis = after(database, 11).await;
    let finding = of_code(&diagnosis, "orphan-leases")[0];
    assert_eq!(quoted(&finding.fix), [format!("outbox release {id}")]);
    assert_eq!(finding.subject.rows, [RowId(id.parse().unwrap())]);
    outbox(database, &["release", &id, "--yes"]).await.success();
}

async fn deliveries_of_an_event_that_was_deleted_by_hand_are_reported_with_a_fix(database: &TestDatabase) {
    handed_over(database).await;
    let fix = async || {
        of_code(&after(database, 0).await, "event-erased").first().map(|finding| finding.fix.clone())
    };
    execute(&database.db, "DELETE FROM outbox WHERE aggregate_id = '1'").await;
    let text = fix().await.unwrap();
    let skip: Vec<_> = quoted(&text)[0].split(' ').skip(1).chain(["--yes"]).collect();
    outbox(database, &skip).await.success();
    // MySQL quotes names with backticks too.
    let erase = &text[text.find("DELETE").unwrap()..text.rfind('`').unwrap()];
    for statement in erase.split("; ") {
        execute(&database.db, statement).await;
    }
    assert_eq!(database.count("outbox_deliveries WHERE aggregate_id = '1'").await, 0);
    assert_eq!((database.count("outbox_deliveries").await, fix().await), (3, None));
    outbox(database, &["purge", "--older-than", "0s", "--yes"]).await.success();
    assert_eq!((database.count("outbox").await, fix().await), (0, None), "a purge leaves deliveries too");
}
