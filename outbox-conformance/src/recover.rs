//! Rows of crashed relays: claimed again, isolated after several crashes, and dead only after they ran alone.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, When, at, claim, ids, mark, recover, request};
use crate::{
    events::{placed, placed_many},
    subject::Subject,
};
use outbox_core::{
    ErrorClass, OutboxStore, Status,
    spi::{AttemptOutcome, Claimed, Recovery, Transition},
};
use std::time::Duration;

fn retry() -> Transition {
    Transition::Retry { delay: Duration::ZERO, outcome: AttemptOutcome::default() }
}

pub async fn rows_of_a_crashed_relay_are_claimed_together(subject: &impl Subject) {
    let rows = subject.append(&placed_many(3)).await;
    claim(subject, 10, at(0)).await;
    assert_eq!(recover(subject, BESIDE, 59).await.1, Claimed::default());
    let (_, found) = recover(subject, BESIDE, 61).await;
    assert_eq!(ids(&found.rows), rows);
    assert!(found.rows.iter().all(|row| (row.attempts, row.claims, row.crashes) == (2, 2, 1)));
    assert_eq!(recover(subject, BESIDE, 61).await.1, Claimed::default());
}

pub async fn only_as_many_rows_are_recovered_as_can_start_at_once(subject: &impl Subject) {
    let rows = subject.append(&placed_many(5)).await;
    claim(subject, 10, at(0)).await;
    let two = Recovery::Beside { slots: 2, single: true };
    assert_eq!(ids(&recover(subject, two, 61).await.1.rows), rows[..2]);
    assert_eq!(ids(&recover(subject, two, 61).await.1.rows), rows[2..4]);
}

pub async fn a_lost_attempt_is_written_into_the_history(subject: &impl Subject) {
    let envelope = placed(1);
    let rows = subject.append(std::slice::from_ref(&envelope)).await;
    claim(subject, 10, at(0)).await;
    let (token, _) = recover(subject, BESIDE, 61).await;
    assert_eq!(subject.row(&envelope).await.lease.unwrap().token, token);
    let history = subject.history().await;
    assert_eq!(history.len(), 1);
    assert_eq!((history[0].id, history[0].attempt, history[0].relay.as_str()), (rows[0], 1, "relay-1"));
    assert_eq!((history[0].failed.class, &history[0].failed.handler), (ErrorClass::LeaseExpired, &None));
}

pub async fn a_row_dies_of_crashes_only_after_it_ran_alone(subject: &impl Subject) {
    let envelopes = placed_many(3);
    let rows = subject.append(&envelopes).await;
    claim(subject, 10, at(0)).await;
    assert_eq!(ids(&recover(subject, BESIDE, 100).await.1.rows), rows, "first at full speed");
    for (second, row) in [(200, rows[0]), (201, rows[1]), (202, rows[2])] {
        assert_eq!(ids(&recover(subject, BESIDE, second).await.1.rows), [row], "then one at a time");
    }
    let (_, found) = recover(subject, BESIDE, 300).await;
    assert_eq!((found.rows, found.needs_idle_relay), (vec![], true), "then only alone");
    let (token, alone) = recover(subject, Recovery::Alone, 300).await;
    assert_eq!(ids(&alone.rows), rows[..1]);
    mark(subject, token, &alone.rows, &Transition::Dispatched, at(301)).await;
    assert_eq!(ids(&recover(subject, Recovery::Alone, 302).await.1.rows), rows[1..2]);
    let (_, last) = recover(subject, Recovery::Alone, 400).await;
    let claimed: Vec<_> = last.rows.iter().map(|row| (row.id, row.crashes, row.attempts)).collect();
    assert_eq!(claimed, [(rows[1], 4, 4), (rows[2], 3, 4)], "its relay ends it without a slot or an attempt");
    assert_eq!(subject.row(&envelopes[0]).await.status, Status::Dispatched);
}

pub async fn failures_use_up_no_crashes(subject: &impl Subject) {
    subject.append(&placed_many(1)).await;
    for second in 0..9 {
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &retry(), at(second)).await;
    }
    claim(subject, 1, at(9)).await;
    let found = recover(subject, BESIDE, 100).await.1;
    assert_eq!((found.rows[0].attempts, found.rows[0].crashes), (11, 1));
}

pub async fn a_row_that_ended_after_a_crash_is_an_ordinary_row_again(subject: &impl Subject) {
    subject.append(&placed_many(1)).await;
    claim(subject, 1, at(0)).await;
    let (token, found) = recover(subject, BESIDE, 61).await;
    mark(subject, token, &found.rows, &retry(), at(62)).await;
    let (_, rows) = claim(subject, 1, at(62)).await;
    assert_eq!((rows.len(), rows[0].attempts, rows[0].crashes), (1, 3, 0));
}

pub async fn a_row_that_was_released_after_a_crash_is_still_recovered(subject: &impl Subject) {
    let rows = subject.append(&placed_many(1)).await;
    claim(subject, 1, at(0)).await;
    let (token, found) = recover(subject, BESIDE, 61).await;
    mark(subject, token, &found.rows, &Transition::Release, at(62)).await;
    assert_eq!(claim(subject, 1, at(63)).await.1, []);
    let (_, again) = recover(subject, BESIDE, 63).await;
    assert_eq!((ids(&again.rows), again.rows[0].crashes), (rows, 1));
}

pub async fn recoveries_at_the_same_instant_share_no_row(subject: &impl Subject) {
    subject.append(&placed_many(40)).await;
    claim(subject, 40, at(0)).await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let store = subject.store().clone();
        tasks.spawn(async move { store.recover(&request(10), BESIDE).at(61).await.unwrap().rows });
    }
    let mut rows = tasks.join_all().await.concat();
    while let found @ [_, ..] = &recover(subject, BESIDE, 61).await.1.rows[..] {
        rows.extend_from_slice(found);
    }
    let mut found = ids(&rows);
    found.sort_unstable();
    found.dedup();
    assert_eq!((rows.len(), found.len()), (40, 40));
}

pub async fn a_lost_row_is_found_once_no_older_row_waits(subject: &impl Subject) {
    subject.append(&placed_many(1)).await;
    let (token, waiting) = claim(subject, 1, at(0)).await;
    let crashed = subject.append(&placed_many(1)).await;
    claim(subject, 1, at(0)).await;
    // The first row is due again, and older than the one whose relay crashed.
    mark(subject, token, &waiting, &Transition::Release, at(1)).await;
    assert_eq!(claim(subject, 1, at(61)).await.1.len(), 1);
    assert_eq!(ids(&recover(subject, BESIDE, 61).await.1.rows), crashed);
}
