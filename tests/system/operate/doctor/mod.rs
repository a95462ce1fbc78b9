mod delivery;
mod handlers;
mod server;
mod tables;

use outbox_core::{
    OutboxStore,
    spi::{Announcement, Transition},
};
use outbox_seaorm::{
    SeaOrmStore,
    doctor::{Diagnosis, DoctorOptions, Finding, examine},
};
use outbox_tests::{
    conformance::{When, at, claim, mark},
    database::TestDatabase,
    events::{placed, placed_many},
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::{collections::BTreeSet, time::Duration};

for_each_database! {
    a_healthy_outbox_has_no_findings,
}

/// Options for the tests' clock, which is years ahead of the real one.
fn years_ahead() -> DoctorOptions {
    let mut options = DoctorOptions::default();
    options.clock_skew = Duration::from_hours(24 * 365 * 50);
    // Rows are stored with the real time.
    options.late = options.clock_skew * 5;
    options
}

async fn look(database: &TestDatabase, options: &DoctorOptions) -> Diagnosis {
    examine(&SeaOrmStore::new(database.db.clone()), options).await.unwrap()
}

fn codes(diagnosis: &Diagnosis) -> Vec<&'static str> {
    diagnosis.findings.iter().map(|finding| finding.code).collect()
}

/// All findings with this code.
fn of_code<'a>(diagnosis: &'a Diagnosis, code: &str) -> Vec<&'a Finding> {
    diagnosis.findings.iter().filter(|finding| finding.code == code).collect()
}

/// The only finding; panics if there are others.
#[track_caller]
fn only<'a>(diagnosis: &'a Diagnosis, code: &str) -> &'a Finding {
    let [finding] = &diagnosis.findings[..] else { panic!("{diagnosis:#?}") };
    assert_eq!(finding.code, code, "{diagnosis:#?}");
    assert!(!finding.what.is_empty() && !finding.why.is_empty() && !finding.fix.is_empty(), "{finding:?}");
    finding
}

async fn execute(db: &DatabaseConnection, sql: &str) {
    db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Announces a relay that handles `OrderPlaced` and stays live for a year of the tests' clock.
async fn announce(database: &TestDatabase, relay: &str, handlers: &[&str], proceed: &[&'static str]) {
    let ids: BTreeSet<_> = handlers.iter().map(|id| (*id).to_owned()).collect();
    let handlers = [(outbox_core::EventName::new("orders.order-placed", 1), ids)].into();
    let lasts = Duration::from_hours(24 * 365);
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay,
        handlers: &handlers,
        publications: &[],
        proceed,
        lasts,
        is_new: true,
    };
    SeaOrmStore::new(database.db.clone()).announce(&announcement).at(0).await.unwrap();
}

async fn a_healthy_outbox_has_no_findings(database: &TestDatabase) {
    let subject = Sql::new(database);
    announce(database, "one", &["a.b"], &[]).await;
    announce(database, "two", &["a.b"], &[]).await;
    subject.append(&placed_many(3)).await;
    let (token, rows) = claim(&subject, 2, at(0)).await;
    mark(&subject, token, &rows[..1], &Transition::Dispatched, at(0)).await;
    let diagnosis = look(database, &years_ahead()).at(10).await;
    assert_eq!(diagnosis.findings, []);
    assert_eq!(diagnosis.skipped, [], "this login may run all checks");
    assert_eq!(Some(diagnosis.at), at(10));
    for what in ["the tables", "indexes", "expired leases", "dead letters", "pauses", "clocks"] {
        assert!(diagnosis.checked.contains(&what), "{what}: {:?}", diagnosis.checked);
    }
    // Also with the real time.
    subject.append(&[placed(9)]).await;
    let mut options = DoctorOptions::default();
    options.long_transaction = Duration::from_hours(24);
    assert_eq!(look(database, &options).await.findings, []);
}
