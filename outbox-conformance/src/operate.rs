//! The actions of operators: each changes only rows in a state that allows it.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, When, at, claim, mark, recover};
use crate::{events::placed, subject::Subject};
use outbox_core::{
    Envelope, ErrorClass, OutboxOperator, OutboxRow, OutboxStore, RowId, Status,
    operate::{HandlerState, OperateError, OperatorAction, Progress},
    spi::{AttemptOutcome, FailedAttempt, RowState, SKIPPED, Transition},
};
use std::{assert_matches, time::Duration};

fn refused() -> Transition {
    let progress: Progress =
        [("a.done".to_owned(), HandlerState::Done), ("a.refused".to_owned(), HandlerState::Refused)].into();
    let class = ErrorClass::Terminal;
    let failed = FailedAttempt { handler: Some("a.refused".into()), class, error: "no".into() };
    Transition::Dead(AttemptOutcome::new(progress, vec![failed]))
}

/// Stores a message and makes it a dead letter at second 0.
async fn dead(subject: &impl Subject) -> (Envelope, RowId) {
    let envelope = placed(1);
    let id = subject.append(std::slice::from_ref(&envelope)).await[0];
    let (token, rows) = claim(subject, 1, at(0)).await;
    mark(subject, token, &rows, &refused(), at(0)).await;
    (envelope, id)
}

/// Claims the only row that is due at `second` on the test clock, applies `transition`, and returns the row's id.
async fn finish(subject: &impl Subject, transition: &Transition, second: i64) -> RowId {
    let (token, rows) = claim(subject, 1, at(second)).await;
    mark(subject, token, &rows, transition, at(second)).await;
    rows[0].id
}

pub async fn a_replay_is_the_same_message_for_the_handlers_that_have_not_succeeded(subject: &impl Subject) {
    let (envelope, id) = dead(subject).await;
    let before = subject.row_by_id(id).await;
    let new = subject.store().replay(id, "ann", Some("fixed")).await.unwrap();
    assert_eq!(subject.row_by_id(id).await, before, "a dead letter is not edited");
    assert_eq!(subject.row(&envelope).await.id, new, "a message is found by its newest row");
    let (_, rows) = claim(subject, 9, at(1)).await;
    let [row] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!((row.id, row.replay, row.attempts), (new, 1, 1));
    assert_eq!(row.envelope, before.envelope, "receivers recognise the copy by its id");
    assert_eq!(row.claims, before.claims + 1, "receivers reject smaller numbers as outdated");
    assert_eq!(row.progress, [("a.done".to_owned(), HandlerState::Done)].into());
    let row = subject.row_by_id(new).await;
    assert_eq!(row.operated, Some(OperatorAction { by: "ann".into(), reason: Some("fixed".into()) }));
}

pub async fn processing_again_makes_a_new_event_that_the_old_one_caused(subject: &impl Subject) {
    let (_, dead) = dead(subject).await;
    subject.append(&[placed(2).with_correlation_id("a conversation")]).await;
    let dispatched = finish(subject, &Transition::Dispatched, 1).await;
    for old in [dead, dispatched, dispatched] {
        let before = subject.row_by_id(old).await;
        let new = subject.store().process_again(old, "ann", Some("wrong prices")).await.unwrap();
        let (_, rows) = claim(subject, 9, at(2)).await;
        let [row] = &rows[..] else { panic!("{rows:?}") };
        assert_eq!((row.id, row.replay, row.attempts, row.claims), (new, 0, 1, 1));
        assert_eq!(row.progress, Progress::new(), "all handlers run");
        let old_id = before.envelope.message_id;
        assert_ne!(row.envelope.message_id, old_id);
        let conversation = before.envelope.correlation_id.clone().unwrap_or_else(|| old_id.to_string());
        let mut expected = before.envelope.with_causation_id(old_id).with_correlation_id(conversation);
        expected.message_id = row.envelope.message_id;
        assert_eq!(row.envelope, expected);
        let by = Some(OperatorAction { by: "ann".into(), reason: Some("wrong prices".into()) });
        assert_eq!(subject.row_by_id(new).await.operated, by);
        let after = subject.row_by_id(old).await;
        let is_dead = before.status == Status::Dead;
        assert_eq!((after.resolved_at.is_some(), after.operated == by), (is_dead, is_dead));
    }
}

pub async fn processing_a_dead_letter_again_lets_its_key_continue(subject: &impl Subject) {
    let ordered = [1, 2].map(|order| placed(order).with_ordering_key("a key"));
    let ids = subject.append(&ordered).await;
    let request = super::request(1);
    let rows = subject.store().claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    mark(subject, request.token, &rows, &refused(), at(0)).await;
    let new = subject.store().process_again(ids[0], "ann", None).await.unwrap();
    let rows = subject.store().claim_ordered(&super::request(9), BESIDE).at(1).await.unwrap().rows;
    assert_eq!(super::ids(&rows), [ids[1], new], "a new event is the last one of its key");
}

pub async fn a_replay_that_is_dispatched_resolves_the_whole_chain(subject: &impl Subject) {
    for (second, last) in [(10, Transition::Dispatched), (20, Transition::Deleted)] {
        let (_, id) = dead(subject).await;
        subject.store().replay(id, "ann", Some("fixed")).await.unwrap();
        let again = finish(subject, &refused(), second + 1).await;
        assert_eq!(subject.row_by_id(id).await.resolved_at, None);
        subject.store().replay(again, "ann", Some("fixed")).await.unwrap();
        finish(subject, &last, second + 2).await;
        assert_eq!(subject.row_by_id(id).await.resolved_at, at(second + 2));
        let state = state_of(subject, again).await;
        assert_matches!(state, Err(OperateError::State { status: Status::Dead, problem, .. }) if problem.contains("resolved"));
    }
}

/// Tries to replay a row, so that the caller can read the row's state from the error.
async fn state_of(subject: &impl Subject, id: RowId) -> Result<RowId, OperateError> {
    subject.store().replay(id, "ann", Some("fixed")).await
}

pub async fn a_skip_keeps_who_replayed_the_row(subject: &impl Subject) {
    let (_, id) = dead(subject).await;
    let replay = subject.store().replay(id, "ann", Some("it works again")).await.unwrap();
    finish(subject, &refused(), 1).await;
    subject.store().skip(replay, "bob", Some("cancelled")).at(2).await.unwrap();
    let reason = Some("cancelled (before that, ann: it works again)".to_owned());
    assert_eq!(subject.row_by_id(replay).await.operated, Some(OperatorAction { by: "bob".into(), reason }));
}

pub async fn a_replay_whose_lease_was_lost_resolves_nothing(subject: &impl Subject) {
    let (_, id) = dead(subject).await;
    subject.store().replay(id, "ann", Some("fixed")).await.unwrap();
    let (token, rows) = claim(subject, 1, at(1)).await;
    recover(subject, BESIDE, 100).await;
    for late in [Transition::Dispatched, Transition::Deleted] {
        assert_eq!(mark(subject, token, &rows, &late, at(101)).await.lost, 1);
    }
    assert_eq!(subject.row_by_id(id).await.resolved_at, None);
}

pub async fn replays_at_the_same_instant_make_one_row(subject: &impl Subject) {
    let (_, id) = dead(subject).await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let store = subject.store().clone();
        tasks.spawn(async move { store.replay(id, "ann", Some("fixed")).await });
    }
    let results = tasks.join_all().await;
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
    for error in results.into_iter().filter_map(Result::err) {
        assert_matches!(error, OperateError::State { .. });
    }
    assert_eq!(claim(subject, 9, at(1)).await.1.len(), 1);
}

pub async fn a_skipped_row_is_resolved_with_those_that_it_replays(subject: &impl Subject) {
    let (_, id) = dead(subject).await;
    let new = subject.store().replay(id, "ann", Some("fixed")).await.unwrap();
    subject.store().skip(new, "ann", Some("not worth it")).at(5).await.unwrap();
    assert_eq!(subject.row_by_id(id).await.resolved_at, at(5));
    assert_eq!(claim(subject, 9, at(6)).await.1, []);
}

pub async fn a_pending_row_that_is_skipped_is_a_resolved_dead_letter(subject: &impl Subject) {
    let envelope = placed(1);
    let id = subject.append(std::slice::from_ref(&envelope)).await[0];
    subject.store().skip(id, "ann", None).at(5).await.unwrap();
    let row = subject.row(&envelope).await;
    assert_eq!((row.status, row.finished_at, row.resolved_at), (Status::Dead, at(5), at(5)));
    assert_eq!(row.last_error, Some((ErrorClass::Skipped, SKIPPED.to_owned())));
    assert_eq!(row.operated, Some(OperatorAction { by: "ann".into(), reason: None }));
}

pub async fn a_row_in_backoff_can_be_made_due(subject: &impl Subject) {
    let envelope = placed(1);
    let id = subject.append(std::slice::from_ref(&envelope)).await[0];
    let later = Transition::Retry { delay: Duration::from_hours(1), outcome: AttemptOutcome::default() };
    finish(subject, &later, 0).await;
    assert_eq!(claim(subject, 1, at(1)).await.1, []);
    subject.store().retry_now(id).at(1).await.unwrap();
    assert_eq!(subject.row(&envelope).await.available_at, at(1).unwrap());
    assert_eq!(claim(subject, 1, at(1)).await.1[0].attempts, 2);
}

pub async fn a_row_is_released_only_once_its_lease_has_expired(subject: &impl Subject) {
    let envelope = placed(1);
    let id = subject.append(std::slice::from_ref(&envelope)).await[0];
    claim(subject, 1, at(0)).await;
    let live = subject.store().release(id).at(59).await;
    assert_matches!(live, Err(OperateError::State { status: Status::Claimed, .. }));
    assert!(subject.row(&envelope).await.lease.is_some());
    subject.store().release(id).at(60).await.unwrap();
    let row = subject.row(&envelope).await;
    assert_eq!((row.status, row.attempts, row.claims, row.lease), (Status::Pending, 1, 1, None));
    let history = subject.history().await;
    assert_eq!((history.len(), history[0].failed.class), (1, ErrorClass::LeaseExpired));
}

/// Every state that a row can be in, with its name, as of second 100 on the test clock.
const STATES: [(&str, RowState); 8] = [
    ("pending", state(Status::Pending, false, false, false)),
    ("in backoff", state(Status::Pending, false, false, false)),
    ("claimed", state(Status::Claimed, false, false, false)),
    ("expired", state(Status::Claimed, false, false, true)),
    ("dispatched", state(Status::Dispatched, false, false, false)),
    ("dead", state(Status::Dead, false, false, false)),
    ("replayed", state(Status::Dead, false, true, false)),
    ("skipped", state(Status::Dead, true, false, false)),
];

const fn state(status: Status, resolved: bool, replayed: bool, lease_expired: bool) -> RowState {
    RowState { status, resolved, replayed, lease_expired }
}

/// Stores a row and moves it into the state called `name`. No other row may be due.
async fn row_in_state(subject: &impl Subject, name: &str) -> RowId {
    if matches!(name, "dead" | "replayed" | "skipped") {
        let (_, id) = dead(subject).await;
        match name {
            "replayed" => {
                let new = subject.store().replay(id, "ann", Some("fixed")).await.unwrap();
                // Postpone the replay, so that the next claim doesn't return it.
                let later =
                    Transition::Retry { delay: Duration::from_hours(9), outcome: AttemptOutcome::default() };
                assert_eq!(finish(subject, &later, 1).await, new);
            }
            "skipped" => subject.store().skip(id, "ann", None).at(1).await.unwrap(),
            _ => {}
        }
        return id;
    }
    let id = subject.append(&[placed(1)]).await[0];
    let later = Transition::Retry { delay: Duration::from_hours(1), outcome: AttemptOutcome::default() };
    match name {
        "in backoff" => drop(finish(subject, &later, 0).await),
        "dispatched" => drop(finish(subject, &Transition::Dispatched, 0).await),
        "claimed" => drop(claim(subject, 1, at(90)).await),
        "expired" => drop(claim(subject, 1, at(0)).await),
        _ => {}
    }
    id
}

async fn operate(subject: &impl Subject, verb: &str, id: RowId) -> Result<(), OperateError> {
    let store = subject.store();
    match verb {
        "replay" => store.replay(id, "ann", Some("fixed")).await.map(drop),
        "process-again" => store.process_again(id, "ann", None).await.map(drop),
        "skip" => store.skip(id, "ann", None).at(100).await,
        "retry-now" => store.retry_now(id).at(100).await,
        _ => store.release(id).at(100).await,
    }
}

pub async fn every_action_obeys_its_rule_in_every_state(subject: &impl Subject) {
    for verb in ["replay", "process-again", "skip", "retry-now", "release"] {
        for (name, state) in STATES {
            // Claims all due rows, so that the next claim finds only the new one.
            while !claim(subject, 100, at(0)).await.1.is_empty() {}
            let id = row_in_state(subject, name).await;
            let before = subject.row_by_id(id).await;
            let result = operate(subject, verb, id).await;
            let rule = match verb {
                "replay" => state.replay(),
                "process-again" => state.process_again(),
                "skip" => state.skip(),
                "retry-now" => state.retry_now(),
                _ => state.release(),
            };
            match (rule, result) {
                (Ok(()), Ok(())) => {}
                (Err(expected), Err(OperateError::State { id: of, status, problem })) => {
                    assert_eq!((of, status, problem), (id, state.status, expected), "{verb} of {name}");
                    assert_eq!(subject.row_by_id(id).await, before, "{verb} of {name}");
                }
                (rule, result) => panic!("{verb} of a row that is {name}: {rule:?}, but {result:?}"),
            }
        }
        let nothing = operate(subject, verb, RowId(i64::MAX)).await;
        assert_matches!(nothing, Err(OperateError::NotFound(RowId(i64::MAX))));
    }
}

pub async fn operator_and_reason_are_checked_before_anything_is_written(subject: &impl Subject) {
    let (envelope, id) = dead(subject).await;
    let before: OutboxRow = subject.row(&envelope).await;
    let long = "x".repeat(2_001);
    for (by, reason) in [("", None), ("a\0", None), (&*long, None), ("ann", Some(&*long)), ("ann", Some(""))]
    {
        let store = subject.store();
        let results = [
            store.replay(id, by, reason).await.map(drop),
            store.process_again(id, by, reason).await.map(drop),
            store.skip(id, by, reason).await,
        ];
        for result in results {
            assert!(matches!(result, Err(OperateError::Text { .. })), "{by:?} {reason:?}: {result:?}");
        }
    }
    assert_eq!(subject.row(&envelope).await, before);
    subject.store().replay(id, "ann", Some(&long[..2_000])).await.unwrap();
}
