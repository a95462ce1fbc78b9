//! The purge deletes only finished rows.
#![allow(missing_docs)] // The names describe the tests.

use super::{When, at, claim, mark};
use crate::{
    events::{placed, placed_many},
    subject::Subject,
};
use outbox_core::{
    DueTime, Envelope, ErrorClass, EventName, OutboxOperator, OutboxStore,
    operate::{Progress, Purge, PurgeTarget},
    spi::{AttemptOutcome, ClaimRequest, FailedAttempt, PurgeCursor, Transition},
};
use std::time::Duration;

const WEEK: u64 = 7 * 24 * 60 * 60;

fn purge(limit: u32) -> Purge {
    Purge { target: PurgeTarget::Dispatched, older_than: Duration::from_secs(WEEK), limit }
}

async fn remain(subject: &impl Subject, envelopes: &[Envelope]) -> Vec<bool> {
    let mut remain = Vec::new();
    for envelope in envelopes {
        remain.push(subject.store().find(envelope.message_id).await.unwrap().is_some());
    }
    remain
}

pub async fn age_alone_proves_nothing(subject: &impl Subject) {
    // Six old rows: dispatched, dead, in backoff, claimed, never claimed, and unroutable.
    let mut envelopes = placed_many(5);
    envelopes.push(Envelope::stored(outbox_core::MessageId::new(), "newer.event".into(), 1, "{}".into()));
    subject.append(&envelopes).await;
    let failed = || vec![FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() }];
    let transitions = [
        Transition::Dispatched,
        Transition::Dead(AttemptOutcome::new(Progress::new(), failed())),
        Transition::Retry { delay: Duration::ZERO, outcome: AttemptOutcome::new(Progress::new(), failed()) },
    ];
    for transition in transitions {
        let (token, rows) = claim(subject, 1, at(0)).await;
        mark(subject, token, &rows, &transition, at(0)).await;
        if matches!(transition, Transition::Retry { .. }) {
            // Leave one row claimed.
            assert_eq!(claim(subject, 1, at(0)).await.1.len(), 1);
        }
    }
    let year = i64::try_from(WEEK).unwrap() * 52;
    assert_eq!(subject.store().purge(&purge(1000)).at(year).await.unwrap().rows, 1);
    assert_eq!(remain(subject, &envelopes).await, [false, true, true, true, true, true]);
}

pub async fn a_dispatched_row_stays_for_the_whole_retention(subject: &impl Subject) {
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(1000)).await;
    let week = i64::try_from(WEEK).unwrap();
    assert_eq!(subject.store().purge(&purge(10)).at(1000 + week).await.unwrap().rows, 0);
    assert_eq!(subject.store().purge(&purge(10)).at(1001 + week).await.unwrap().rows, 1);
}

pub async fn a_purge_deletes_at_most_its_limit(subject: &impl Subject) {
    subject.append(&placed_many(10)).await;
    let (token, rows) = claim(subject, 10, at(0)).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(0)).await;
    let year = at(i64::try_from(WEEK).unwrap() * 52);
    let mut deleted = Vec::new();
    for _ in 0..4 {
        deleted.push(subject.store().purge(&purge(4)).when(year).await.unwrap().rows);
    }
    assert_eq!(deleted, [4, 4, 2, 0]);
}

pub async fn a_cursor_misses_no_row_for_more_than_an_hour(subject: &impl Subject) {
    let week = i64::try_from(WEEK).unwrap();
    let mut cursors = [PurgeCursor::default(); 2];
    let mut deleted = async |target: PurgeTarget, second| {
        let cursor = &mut cursors[usize::from(target == PurgeTarget::History)];
        let purge = Purge { target, ..purge(2) };
        subject.store().purge_from(&purge, cursor).at(week + second).await.unwrap().rows
    };
    let ids = subject.append(&placed_many(7)).await;
    let failed = vec![FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() }];
    let dead = Transition::Dead(AttemptOutcome::new(Progress::new(), failed));
    for (count, transition, second) in
        [(1, dead, 0), (5, Transition::Dispatched, 0), (1, Transition::Dispatched, 600)]
    {
        let (token, rows) = claim(subject, count, at(second)).await;
        mark(subject, token, &rows, &transition, at(second)).await;
    }
    // Batches end among rows with the same time, and the last row becomes old later.
    for (second, expected) in [(300, 2), (300, 2), (300, 1), (600, 0), (601, 1)] {
        assert_eq!(deleted(PurgeTarget::Dispatched, second).await, expected, "at {second}");
    }
    assert_eq!(deleted(PurgeTarget::History, 300).await, 0);
    subject.store().skip(ids[0], "ann", None).at(week + 300).await.unwrap();
    assert_eq!(deleted(PurgeTarget::History, 300 + 3_600).await, 1);
}

/// The names of all states that a row can be in when a purge runs.
const STATES: [&str; 7] = ["pending", "claimed", "in backoff", "released", "dispatched", "too late", "dead"];

/// Stores a row and moves it into `state` at `second` on the test clock.
async fn row_in_state(subject: &impl Subject, state: &'static str, second: i64) -> Envelope {
    // Each row has its own event, so that the claim finds only this row.
    let name: &'static str = format!("purge.{}-at-{second}", state.replace(' ', "-")).leak();
    let envelope = Envelope::stored(outbox_core::MessageId::new(), name.into(), 1, "{}".into());
    subject.append(std::slice::from_ref(&envelope)).await;
    if state == "pending" {
        return envelope;
    }
    let routes = [EventName::new(name, 1)];
    let request = ClaimRequest { routes: &routes, ..super::request(1) };
    let rows = subject.store().claim(&request).at(second).await.unwrap().rows;
    let failed = vec![FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() }];
    let outcome = AttemptOutcome::new(Progress::new(), failed);
    let transition = match state {
        "in backoff" => Transition::Retry { delay: Duration::ZERO, outcome },
        "released" => Transition::Release,
        "dispatched" => Transition::Dispatched,
        "too late" => Transition::TooLate,
        "dead" => Transition::Dead(outcome),
        _ => return envelope,
    };
    mark(subject, request.token, &rows, &transition, at(second)).await;
    envelope
}

pub async fn a_purge_deletes_exactly_what_was_dispatched_before_the_retention(subject: &impl Subject) {
    let ages = [0, 100, 200, 300];
    let mut rows = Vec::new();
    for state in STATES {
        for second in ages {
            rows.push((state, second, row_in_state(subject, state, second).await));
        }
    }
    for now in [50, 150, 200, 250, 10_000] {
        let older_than = Duration::from_secs(50);
        let purge = Purge { target: PurgeTarget::Dispatched, older_than, limit: 100 };
        subject.store().purge(&purge).at(now).await.unwrap();
        for (state, second, envelope) in &rows {
            let is_there = subject.store().find(envelope.message_id).await.unwrap().is_some();
            let was_purged = matches!(*state, "dispatched" | "too late") && second + 50 < now;
            assert_eq!(is_there, !was_purged, "{state} at {second}, purged at {now}");
        }
    }
}

pub async fn a_dead_letter_is_kept_as_long_as_its_replay(subject: &impl Subject) {
    // If the dead letter were purged first, a producer that resends the message would store it again.
    subject.append(&[placed(1)]).await;
    let failed = vec![FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() }];
    let dead = Transition::Dead(AttemptOutcome::new(Progress::new(), failed));
    for transition in [dead.clone(), dead, Transition::Dispatched] {
        let (token, rows) = claim(subject, 1, at(0)).await;
        mark(subject, token, &rows, &transition, at(0)).await;
        if transition != Transition::Dispatched {
            subject.store().replay(rows[0].id, "ann", None).await.unwrap();
        }
    }
    let resolved = Purge { target: PurgeTarget::Resolved, ..purge(10) };
    let later = i64::try_from(WEEK).unwrap() + 1;
    assert_eq!(subject.store().purge(&resolved).at(later).await.unwrap().rows, 0);
    let dispatched = Purge { target: PurgeTarget::Dispatched, ..resolved };
    assert_eq!(subject.store().purge(&dispatched).at(later).await.unwrap().rows, 1);
    assert_eq!(subject.store().purge(&resolved).at(later).await.unwrap().rows, 2);
}

pub async fn a_skipped_event_is_kept_from_the_later_of_the_skip_and_its_due_time(subject: &impl Subject) {
    // If it were purged before its due time, the job that has planned it would store it again.
    let week = i64::try_from(WEEK).unwrap();
    let mut envelopes = placed_many(3);
    envelopes[1].due = at(4 * week).map(DueTime::At);
    envelopes[2].due = at(week).map(DueTime::At);
    let ids = subject.append(&envelopes).await;
    // The time of a retry isn't a due time.
    let (token, rows) = claim(subject, 1, at(0)).await;
    let failed = vec![FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() }];
    let outcome = AttemptOutcome::new(Progress::new(), failed);
    mark(subject, token, &rows, &Transition::Retry { delay: Duration::from_secs(9 * WEEK), outcome }, at(0))
        .await;
    for (id, second) in ids.into_iter().zip([0, 0, 2 * week]) {
        subject.store().skip(id, "ann", None).at(second).await.unwrap();
    }
    for (now, expected) in [
        (week + 1, [false, true, true]),
        (3 * week, [false, true, true]),
        (3 * week + 1, [false, true, false]),
        (5 * week, [false, true, false]),
        (5 * week + 1, [false, false, false]),
    ] {
        for target in [PurgeTarget::Dispatched, PurgeTarget::Resolved] {
            subject.store().purge(&Purge { target, ..purge(10) }).at(now).await.unwrap();
        }
        assert_eq!(remain(subject, &envelopes).await, expected, "at {now}");
    }
}
