//! Marks: the results of deliveries.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, When, at, claim, mark, recover, request};
use crate::{
    events::{CodeRequested, placed, placed_many, route},
    subject::Subject,
};
use chrono::TimeDelta;
use outbox_core::{
    Envelope, ErrorClass, OutboxOperator, OutboxStore, Scheduled, Status,
    operate::{HandlerState, Progress},
    spi::{
        AttemptOutcome, ClaimRequest, Claimed, FailedAttempt, MAX_ERROR_CHARS, Mark, MarkReport, TOO_LATE,
        Transition,
    },
};
use std::time::Duration;

fn failed(handler: &str, class: ErrorClass, error: &str) -> FailedAttempt {
    FailedAttempt { handler: Some(handler.into()), class, error: error.into() }
}

fn progress() -> Progress {
    [("mail.send".to_owned(), HandlerState::Done), ("log.write".to_owned(), HandlerState::Refused)].into()
}

pub async fn a_dispatched_row_is_finished_and_keeps_no_error(subject: &impl Subject) {
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    let again = Transition::Retry {
        delay: Duration::ZERO,
        outcome: AttemptOutcome::new(Progress::new(), vec![failed("a.b", ErrorClass::Transient, "no")]),
    };
    mark(subject, token, &rows, &again, at(0)).await;
    let (token, rows) = claim(subject, 1, at(1)).await;
    let report = mark(subject, token, &rows, &Transition::Dispatched, at(2)).await;
    assert_eq!(report, MarkReport { marked: 1, lost: 0 });
    let row = subject.row(&envelope).await;
    assert_eq!((row.status, row.finished_at, row.attempts), (Status::Dispatched, at(2), 2));
    assert_eq!((row.lease, row.last_error), (None, None));
    assert_eq!(claim(subject, 1, at(9999)).await.1.len(), 0);
}

pub async fn a_retried_row_waits_and_remembers_its_progress(subject: &impl Subject) {
    let envelope = placed(1);
    let ids = subject.append(std::slice::from_ref(&envelope)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    let attempts = vec![
        failed("a.b", ErrorClass::Transient, "no \"quotes\" ü"),
        failed("c.d", ErrorClass::Panic, "boom"),
    ];
    let later = Transition::Retry {
        delay: Duration::from_millis(1500),
        outcome: AttemptOutcome::new(progress(), attempts.clone()),
    };
    mark(subject, token, &rows, &later, at(0)).await;
    let row = subject.row(&envelope).await;
    assert_eq!((row.status, row.attempts, row.finished_at, row.lease), (Status::Pending, 1, None, None));
    assert_eq!(Some(row.available_at), at(0).map(|now| now + TimeDelta::milliseconds(1500)));
    assert_eq!(row.last_error, Some((ErrorClass::Transient, "no \"quotes\" ü".into())));
    let (_, rows) = claim(subject, 1, at(2)).await;
    assert_eq!((rows[0].attempts, rows[0].claims, &rows[0].progress), (2, 2, &progress()));
    let history = subject.history().await;
    assert_eq!(history.iter().map(|entry| entry.failed.clone()).collect::<Vec<_>>(), attempts);
    assert!(
        history.iter().all(|entry| (entry.id, entry.attempt, entry.relay.as_str()) == (ids[0], 1, "relay-1"))
    );
}

pub async fn a_dead_row_is_kept_with_its_reason_and_never_claimed_again(subject: &impl Subject) {
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    // Not every MySQL character set supports four-byte characters.
    let text = "🚀".repeat(MAX_ERROR_CHARS);
    let dead =
        Transition::Dead(AttemptOutcome::new(progress(), vec![failed("a.b", ErrorClass::Decode, &text)]));
    mark(subject, token, &rows, &dead, at(5)).await;
    let row = subject.row(&envelope).await;
    assert_eq!((row.status, row.finished_at, row.attempts), (Status::Dead, at(5), 1));
    assert_eq!((row.last_error, row.progress), (Some((ErrorClass::Decode, text)), progress()));
    assert_eq!(claim(subject, 1, at(9999)).await.1.len(), 0);
    assert_eq!(recover(subject, BESIDE, 9999).await.1, Claimed::default());
    assert_eq!(subject.history().await.len(), 1);
}

pub async fn a_released_row_gets_its_attempt_back_but_not_its_claim(subject: &impl Subject) {
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    assert_eq!(mark(subject, token, &rows, &Transition::Release, at(1)).await.marked, 1);
    let row = subject.row(&envelope).await;
    assert_eq!((row.status, row.attempts, row.claims, row.lease), (Status::Pending, 0, 1, None));
    let (_, rows) = claim(subject, 1, at(1)).await;
    assert_eq!((rows[0].attempts, rows[0].claims), (1, 2));
    assert_eq!(subject.history().await, []);
}

pub async fn an_event_that_is_too_late_is_resolved_without_an_operator(subject: &impl Subject) {
    let due = Scheduled::at(at(100).unwrap(), CodeRequested { account_id: 7 });
    let envelope = Envelope::new(&due).unwrap();
    let id = subject.append(&[envelope, placed(1)]).await[0];
    let routes = [route::<CodeRequested>()];
    let mut left = Vec::new();
    for (second, transition) in [(400, Transition::Release), (1_000, Transition::TooLate)] {
        let request = ClaimRequest { routes: &routes, ..request(9) };
        let rows = subject.store().claim(&request).at(second).await.unwrap().rows;
        left.extend(rows[0].time_left);
        assert_eq!(mark(subject, request.token, &rows, &transition, at(second)).await.marked, 1);
    }
    assert_eq!(left.iter().map(|left| left.as_secs_f64().round()).collect::<Vec<_>>(), [600.0, 0.0]);
    assert_eq!(left[1], Duration::ZERO);
    let row = subject.row_by_id(id).await;
    assert_eq!((row.status, row.attempts, row.lease), (Status::Dead, 0, None));
    assert_eq!((row.finished_at, row.resolved_at, row.give_up_at), (at(1_000), at(1_000), at(1_000)));
    assert_eq!(row.last_error, Some((ErrorClass::TooLate, TOO_LATE.to_owned())));
    let signals = subject.store().signals().at(1_000).await.unwrap();
    assert_eq!(signals.total(outbox_core::operate::EventSignals::dead_letters), 0);
    assert_eq!(claim(subject, 9, at(1_000)).await.1[0].time_left, None);
}

pub async fn a_mark_after_the_lease_was_lost_changes_nothing(subject: &impl Subject) {
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let (stale, rows) = claim(subject, 1, at(0)).await;
    // The same relay recovers its own row, so only the token distinguishes the two claims.
    let (_, again) = recover(subject, BESIDE, 61).await;
    assert_eq!(again.rows[0].claims, 2);
    let owned = subject.row(&envelope).await;
    let history = subject.history().await;
    let transitions = [
        Transition::Dispatched,
        Transition::Release,
        Transition::Retry {
            delay: Duration::ZERO,
            outcome: AttemptOutcome::new(progress(), vec![failed("a.b", ErrorClass::Panic, "x")]),
        },
        Transition::Dead(AttemptOutcome::new(progress(), vec![failed("a.b", ErrorClass::Terminal, "x")])),
    ];
    for transition in transitions {
        let report = mark(subject, stale, &rows, &transition, at(62)).await;
        assert_eq!(report, MarkReport { marked: 0, lost: 1 }, "{transition:?}");
        assert_eq!(subject.row(&envelope).await, owned, "{transition:?}");
        assert_eq!(subject.history().await, history, "{transition:?}");
    }
}

pub async fn marks_of_several_claims_and_kinds_are_written_together(subject: &impl Subject) {
    let envelopes = placed_many(6);
    subject.append(&envelopes).await;
    let mut marks = Vec::new();
    for _ in 0..2 {
        let (token, rows) = claim(subject, 3, at(0)).await;
        let transitions = [
            Transition::Dispatched,
            Transition::Release,
            Transition::Dead(AttemptOutcome::new(
                Progress::new(),
                vec![failed("a.b", ErrorClass::Terminal, "no")],
            )),
        ];
        marks.extend(rows.iter().zip(transitions).map(|(row, transition)| Mark {
            id: row.id,
            token,
            transition,
            is_replay: false,
        }));
    }
    assert_eq!(subject.store().mark(&marks).at(1).await.unwrap(), MarkReport { marked: 6, lost: 0 });
    let mut statuses = Vec::new();
    for envelope in &envelopes {
        statuses.push(subject.row(envelope).await.status);
    }
    assert_eq!(statuses, [Status::Dispatched, Status::Pending, Status::Dead].repeat(2));
    assert_eq!(subject.store().mark(&[]).at(1).await.unwrap(), MarkReport::default());
}
