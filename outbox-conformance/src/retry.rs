//! Failing rows, and their early retry when the handler works again.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, When, at, claim, mark, request};
use crate::{
    events::{OrderPlaced, placed, placed_many, route},
    subject::Subject,
};
use outbox_core::{
    Envelope, ErrorClass, OutboxOperator, OutboxStore, RowId, Status,
    operate::{HandlerState, Progress},
    spi::{AttemptOutcome, FailedAttempt, RetryFailing, RetryReport, Transition},
};
use std::time::Duration;

/// Returns the transition for a transient failure of handler `a.b`, with a retry after an hour.
fn failed(error: &str, progress: Progress) -> Transition {
    let failed =
        FailedAttempt { handler: Some("a.b".into()), class: ErrorClass::Transient, error: error.into() };
    let outcome = AttemptOutcome::new(progress, vec![failed]);
    Transition::Retry { delay: Duration::from_hours(1), outcome }
}

async fn retry(subject: &impl Subject, failing_for: u64, limit: u32, second: i64) -> RetryReport {
    let request = RetryFailing {
        handler: "a.b",
        events: &[route::<OrderPlaced>()],
        failing_for: Duration::from_secs(failing_for),
        longest_delay: Duration::from_hours(1),
        limit,
    };
    subject.store().retry_failing(&request).at(second).await.unwrap()
}

async fn due(subject: &impl Subject, envelopes: &[Envelope], second: i64) -> Vec<bool> {
    let mut due = Vec::new();
    for envelope in envelopes {
        let row = subject.row(envelope).await;
        due.push(row.status == Status::Pending && Some(row.available_at) <= at(second));
    }
    due
}

pub async fn equal_failures_share_an_entry_of_the_history(subject: &impl Subject) {
    let envelope = placed(1);
    let id = subject.append(std::slice::from_ref(&envelope)).await[0];
    for (hour, error) in ["down", "down", "late", "down"].into_iter().enumerate() {
        let second = i64::try_from(hour).unwrap() * 3_600;
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &failed(error, Progress::new()), at(second)).await;
    }
    let history = subject.history().await;
    let seen: Vec<_> =
        history.iter().map(|entry| (&*entry.failed.error, entry.times, entry.attempt)).collect();
    assert_eq!(seen, [("down", 3, 4), ("late", 1, 3)]);
    assert_eq!(history[0].failed_at.map(Some), [at(0), at(3 * 3_600)]);
    let details = subject.store().show(id, false).await.unwrap();
    assert_eq!(details.attempts.iter().map(|attempt| attempt.times).collect::<Vec<_>>(), [3, 1]);
    assert_eq!(details.row.failing_since, at(0));
}

pub async fn failing_rows_become_due_when_their_handler_works_again(subject: &impl Subject) {
    let envelopes = placed_many(5);
    subject.append(&envelopes).await;
    let done = Progress::from([("a.b".into(), HandlerState::Done), ("a.c".into(), HandlerState::Done)]);
    for (second, progress) in
        [(0, Progress::new()), (100, done), (100, Progress::new()), (100, Progress::new())]
    {
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &failed("down", progress), at(second)).await;
    }
    // The first began to fail too early, the second was handled by "a.b", and the fifth was never tried.
    let report = retry(subject, 60, 10, 150).await;
    assert_eq!(report, RetryReport { rows: 2, is_complete: true });
    assert_eq!(due(subject, &envelopes, 150).await, [false, false, true, true, true]);
    let row = subject.row(&envelopes[2]).await;
    assert_eq!((row.attempts, row.failing_since), (0, at(100)), "an early retry uses no attempt");
    assert_eq!(retry(subject, 60, 10, 150).await.rows, 0, "they are due already");
    assert_eq!(retry(subject, 600, 1, 150).await, RetryReport { rows: 1, is_complete: false });
}

pub async fn rows_that_only_wait_for_a_handler_become_due_whenever_they_began_to(subject: &impl Subject) {
    let envelopes = placed_many(3);
    subject.append(&envelopes).await;
    let (token, rows) = claim(subject, 3, at(0)).await;
    let again = Progress::from([("a.b".into(), HandlerState::Again)]);
    let refused = [(ErrorClass::Paused, Progress::new()), (ErrorClass::Unavailable, again)];
    for (row, (class, progress)) in rows.chunks(1).zip(refused) {
        let refused = FailedAttempt { handler: Some("a.b".into()), class, error: "no".into() };
        let outcome = AttemptOutcome::new(progress, vec![refused]);
        let later = Transition::Wait { delay: Duration::from_hours(1), outcome };
        mark(subject, token, row, &later, at(0)).await;
    }
    mark(subject, token, &rows[2..], &failed("down", Progress::new()), at(0)).await;
    assert_eq!(retry(subject, 60, 10, 600).await.rows, 2);
    assert_eq!(due(subject, &envelopes, 600).await, [true, true, false]);
}

pub async fn the_rows_of_an_outage_are_claimed_oldest_first(subject: &impl Subject) {
    let ids = subject.append(&placed_many(4)).await;
    // The first row fails before the outage, the next two become due in reverse order, and the last is never claimed.
    for (second, minutes) in [(0, 30), (100, 50), (100, 40)] {
        let (token, rows) = claim(subject, 1, at(second)).await;
        let refused =
            FailedAttempt { handler: Some("a.b".into()), class: ErrorClass::Unavailable, error: "no".into() };
        let outcome = AttemptOutcome::new(Progress::new(), vec![refused]);
        let later = Transition::Wait { delay: Duration::from_mins(minutes), outcome };
        mark(subject, token, &rows, &later, at(second)).await;
    }
    assert_eq!(retry(subject, 60, 10, 150).await.rows, 3);
    let mut claimed = Vec::new();
    for _ in &ids {
        claimed.extend(super::ids(&claim(subject, 1, at(150)).await.1));
    }
    assert_eq!(claimed, [ids[1], ids[2], ids[3], ids[0]]);
}

pub async fn an_early_retry_keeps_a_requested_delay(subject: &impl Subject) {
    let envelopes = placed_many(2);
    subject.append(&envelopes).await;
    let (token, rows) = claim(subject, 2, at(0)).await;
    let limited =
        FailedAttempt { handler: Some("a.c".into()), class: ErrorClass::Delayed, error: "429".into() };
    let down = FailedAttempt { handler: Some("a.b".into()), class: ErrorClass::Transient, ..limited.clone() };
    for (row, failed) in rows.chunks(1).zip([vec![down.clone(), limited], vec![down]]) {
        let outcome = AttemptOutcome::new(Progress::new(), failed);
        let later = Transition::Retry { delay: Duration::from_mins(10), outcome };
        mark(subject, token, row, &later, at(0)).await;
    }
    assert_eq!(retry(subject, 60, 10, 1).await.rows, 1);
    assert_eq!(due(subject, &envelopes, 1).await, [false, true]);
    assert_eq!(due(subject, &envelopes, 600).await, [true, true]);
}

pub async fn an_early_retry_keeps_the_order_of_a_key(subject: &impl Subject) {
    let keyed = |n| placed(n).with_ordering_key("order/1");
    let envelopes = [keyed(1), keyed(2), keyed(3)];
    let ids: Vec<RowId> = subject.append(&envelopes).await;
    let request = request(1);
    let rows = subject.store().claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    mark(subject, request.token, &rows, &failed("down", Progress::new()), at(0)).await;
    let claimed = async |second| {
        let request = super::request(10);
        super::ids(&subject.store().claim_ordered(&request, BESIDE).at(second).await.unwrap().rows)
    };
    assert_eq!(claimed(1).await, []);
    assert_eq!(retry(subject, 60, 10, 2).await.rows, 1, "those behind it wait as before");
    assert_eq!(claimed(3).await, ids);
}

pub async fn rows_that_fail_for_ten_minutes_are_reported(subject: &impl Subject) {
    let envelopes = placed_many(2);
    subject.append(&envelopes).await;
    for second in [0, 60] {
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &failed("down", Progress::new()), at(second)).await;
    }
    let failing = async |second| {
        let signals = subject.store().signals().at(second).await.unwrap();
        signals.events.first().map(|event| (event.failing, event.failing_since))
    };
    assert_eq!(failing(599).await, Some((0, None)));
    assert_eq!(failing(600).await, Some((1, at(0))));
    assert_eq!(failing(660).await, Some((2, at(0))));
    // One is dispatched and the other is a dead letter, which has its own signal.
    let (token, rows) = claim(subject, 2, at(3_660)).await;
    mark(subject, token, &rows[..1], &Transition::Dispatched, at(3_661)).await;
    mark(
        subject,
        token,
        &rows[1..],
        &Transition::Dead(AttemptOutcome::new(Progress::new(), vec![FailedAttempt::lost()])),
        at(3_661),
    )
    .await;
    assert_eq!(failing(3_661).await, Some((0, None)));
    assert_eq!(subject.row(&envelopes[0]).await.failing_since, None);
}
