mod actions;
mod catch_up_repeats;
mod causes;
mod connection;
mod deliveries;
mod filters;
mod handlers;
mod headers;
mod history;
mod inspect;
mod large_ids;
mod many_rows;
mod replay;
mod rights;
mod skip_hints;
mod transcript;
mod typed;
mod uncertain;

use outbox_core::{
    Envelope, ErrorClass, OutboxStore, RowId,
    operate::{HandlerSets, Progress},
    spi::{Announcement, AttemptOutcome, FailedAttempt, Transition},
};
use outbox_tests::{
    conformance::{claim, mark},
    database::{Backend, TestDatabase},
    events::placed,
    subject::{Sql, Subject},
};
use sea_orm::ConnectionTrait;
use std::time::Duration;

fn dead(class: ErrorClass) -> Transition {
    let failed = FailedAttempt { handler: Some("mail.confirm".into()), class, error: "no such shop".into() };
    Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]))
}

/// Stores a message as a dead letter.
async fn dead_letter(subject: &Sql, envelope: Envelope, class: ErrorClass) -> RowId {
    let id = subject.append(&[envelope]).await[0];
    let (token, rows) = claim(subject, 1, None).await;
    assert_eq!(rows[0].id, id);
    mark(subject, token, &rows, &dead(class), None).await;
    id
}

async fn dead_order(subject: &Sql, class: ErrorClass) -> String {
    dead_letter(subject, placed(1), class).await.to_string()
}

/// Stores a message and marks it as dispatched. Announces a relay with a publication for it.
async fn delivered_order(subject: &Sql) {
    let ids = ["broker.orders", "mail.confirm-order"].map(str::to_owned);
    let handlers: HandlerSets = [(outbox_core::EventName::new("orders.order-placed", 1), ids.into())].into();
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay: "shop-1",
        handlers: &handlers,
        publications: &["broker.orders"],
        proceed: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    subject.store().announce(&announcement).await.unwrap();
    subject.append(&[placed(1)]).await;
    let (token, rows) = claim(subject, 1, None).await;
    mark(subject, token, &rows, &Transition::Dispatched, None).await;
}

async fn execute(database: &TestDatabase, sql: &str) {
    database.db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Moves the expiry of all leases into the past.
async fn expire_leases(database: &TestDatabase) {
    let then = match database.backend {
        Backend::Sqlite => "2020-01-01T00:00:00.000000+00:00",
        _ => "2020-01-01 00:00:00",
    };
    execute(database, &format!("UPDATE outbox SET lease_expires_at = '{then}' WHERE status = 'claimed'"))
        .await;
}

/// Moves the time of all finished rows and attempts into the past.
async fn backdate(database: &TestDatabase) {
    let then = match database.backend {
        Backend::Sqlite => "2020-01-01T00:00:00.000000+00:00",
        _ => "2020-01-01 00:00:00",
    };
    execute(database, &format!("UPDATE outbox SET finished_at = '{then}' WHERE finished_at IS NOT NULL"))
        .await;
    execute(database, &format!("UPDATE outbox SET resolved_at = '{then}' WHERE resolved_at IS NOT NULL"))
        .await;
    execute(database, &format!("UPDATE outbox_attempts SET failed_at = '{then}'")).await;
}
