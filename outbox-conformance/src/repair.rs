//! Replays, skips and retries of sets of rows.
#![allow(missing_docs)] // The names describe the tests.

use crate::{
    BESIDE, When, at, claim,
    deliveries::{MAIL, SMS, handed_over, of_key, reject_first},
    effects::step,
    events::{placed, placed_many},
    mark, request,
    subject::Subject,
};
use outbox_core::{
    ErrorClass, OutboxOperator, OutboxStore, RowId, Status,
    operate::{
        HandlerState, ListFilter, ListRequest, Matches, OperateError, Progress, Repair, Repeat, StateFilter,
    },
    spi::{AttemptOutcome, EffectChange, FailedAttempt, Transition, rows_by_id},
};
use std::time::Duration;

const REPLAY: Repair<'_> =
    Repair::Replay { repeat: Repeat::UncertainCalls, by: "ann", reason: Some("fixed") };
const SKIP: Repair<'_> = Repair::Skip { by: "bob", reason: Some("too old") };

fn failed(class: ErrorClass, progress: &[(&str, HandlerState)]) -> AttemptOutcome {
    let progress = progress.iter().map(|(id, state)| ((*id).to_owned(), *state)).collect();
    AttemptOutcome::new(progress, vec![FailedAttempt { handler: None, class, error: "no".to_owned() }])
}

/// Returns the result of each row, or `None` for a refusal.
async fn repaired(subject: &impl Subject, repair: Repair<'_>, ids: &[RowId]) -> Vec<Option<RowId>> {
    let reports = subject.store().repair(repair, ids).await.unwrap();
    assert_eq!(reports.iter().map(|report| report.id).collect::<Vec<_>>(), ids, "{reports:?}");
    let result = |result: Result<RowId, OperateError>| match result {
        Err(OperateError::Store(error)) => panic!("{error}"),
        result => result.ok(),
    };
    reports.into_iter().map(|report| result(report.result)).collect()
}

pub async fn a_set_is_replayed_in_its_order_and_each_row_is_checked(subject: &impl Subject) {
    let ids = subject.append(&placed_many(4)).await;
    let (token, rows) = claim(subject, 3, at(0)).await;
    let progress = [("a.done", HandlerState::Done), ("b.refused", HandlerState::Refused)];
    for (rows, progress) in [(&rows[..1], &progress[..]), (&rows[1..], &[])] {
        mark(subject, token, rows, &Transition::Dead(failed(ErrorClass::Terminal, progress)), at(0)).await;
    }

    let set = [ids[2], ids[3], ids[0], RowId(i64::MAX), ids[1], ids[0]];
    let results = repaired(subject, REPLAY, &set).await;
    let [Some(third), None, Some(first), None, Some(second), None] = results[..] else {
        panic!("{results:?}")
    };
    assert!(third < first && first < second, "{results:?}");

    let done: Progress = [("a.done".to_owned(), HandlerState::Done)].into();
    for (dead, new, progress) in [(0, first, done), (1, second, Progress::new()), (2, third, Progress::new())]
    {
        let (dead, new) = (subject.row_by_id(ids[dead]).await, subject.row_by_id(new).await);
        assert_eq!((new.envelope, new.replay, new.progress), (dead.envelope, 1, progress));
        let action = new.operated.unwrap();
        assert_eq!((&*action.by, action.reason.as_deref()), ("ann", Some("fixed")));
    }
}

pub async fn a_set_is_skipped_with_its_chains_and_its_keys_continue(subject: &impl Subject) {
    let store = subject.store();
    let events = ["a", "b", "c", "a", "b", "b", "c"].map(|key| placed(1).with_ordering_key(key));
    let ids = subject.append(&events[..3]).await;
    let first = request(9);
    let rows = store.claim_ordered(&first, BESIDE).at(0).await.unwrap().rows;
    mark(subject, first.token, &rows, &Transition::Dead(failed(ErrorClass::Terminal, &[])), at(0)).await;
    let later = subject.append(&events[3..]).await;
    assert_eq!(store.claim_ordered(&request(9), BESIDE).at(1).await.unwrap().rows, []);
    let replay = store.replay(ids[0], "ann", Some("fixed")).await.unwrap();

    let set = [ids[0], replay, ids[1], later[1]];
    let results = store.repair_batch(SKIP, &set).at(2).await.unwrap();
    let results: Vec<_> = results.into_iter().map(Result::ok).collect();
    assert_eq!(results, [None, Some(replay), Some(ids[1]), Some(later[1])]);

    let reasons = [None, Some("too old (before that, ann: fixed)"), Some("too old"), Some("too old")];
    for (id, reason) in set.into_iter().zip(reasons) {
        let row = subject.row_by_id(id).await;
        assert_eq!((row.status, row.resolved_at), (Status::Dead, at(2)));
        assert_eq!(row.operated.and_then(|action| action.reason).as_deref(), reason);
    }
    let mut free = crate::ids(&store.claim_ordered(&request(9), BESIDE).at(3).await.unwrap().rows);
    free.sort_unstable();
    assert_eq!(free, [later[0], later[2]], "only the third key is still blocked");
}

pub async fn a_set_is_made_due(subject: &impl Subject) {
    let ids = subject.append(&placed_many(4)).await;
    let (token, rows) = claim(subject, 4, at(0)).await;
    let retry =
        Transition::Retry { delay: Duration::from_hours(1), outcome: failed(ErrorClass::Timeout, &[]) };
    mark(subject, token, &rows[..3], &retry, at(0)).await;

    assert_eq!(repaired(subject, Repair::RetryNow, &ids[1..]).await, [Some(ids[1]), Some(ids[2]), None]);
    assert_eq!(crate::ids(&claim(subject, 9, at(1)).await.1), ids[1..3]);
}

pub async fn consent_is_given_and_withdrawn_for_each_row_of_a_set(subject: &impl Subject) {
    let store = subject.store();
    let events = placed_many(3);
    let ids = subject.append(&events).await;
    let (token, rows) = claim(subject, 3, at(0)).await;
    for (index, uncertain) in ["a.pay", "b.mail", "a.pay"].into_iter().enumerate() {
        for handler in ["a.pay", "b.mail"] {
            let (message_id, record) = (events[index].message_id, step(handler, None, None));
            let change = EffectChange { message_id, handler, from: None, to: Some(&record) };
            store.change_effect(&change).await.unwrap();
        }
        let dead = Transition::Dead(failed(ErrorClass::Uncertain, &[(uncertain, HandlerState::Refused)]));
        mark(subject, token, &rows[index..=index], &dead, at(0)).await;
    }
    let recorded = async || {
        let effects = store.effects_of(&rows_by_id(store, &ids).await.unwrap()).await.unwrap();
        let handlers =
            effects.iter().map(|own| own.iter().map(|effect| &*effect.handler).collect::<Vec<_>>());
        handlers.map(|own| own.join(" ")).collect::<Vec<_>>()
    };

    let replays: Vec<_> = repaired(subject, REPLAY, &ids[..2]).await.into_iter().flatten().collect();
    assert_eq!(recorded().await, ["b.mail", "a.pay", "a.pay b.mail"]);
    repaired(subject, SKIP, &replays).await;
    assert_eq!(recorded().await, ["a.pay b.mail"; 3]);
}

pub async fn matches_span_both_tables_and_leave_out_rows_that_have_changed(subject: &impl Subject) {
    let store = subject.store();
    handed_over(subject, &[of_key(1)]).await;
    let mut deliveries = [reject_first(subject, MAIL, 1).await, reject_first(subject, SMS, 1).await];
    deliveries.sort_by_key(|id| -id.0);
    let events = subject.append(&placed_many(4)).await;
    let (token, rows) = claim(subject, 3, at(1)).await;
    mark(subject, token, &rows, &Transition::Dead(failed(ErrorClass::Timeout, &[])), at(1)).await;
    let mut filter = ListFilter::default();
    filter.state = StateFilter::Replayable;

    // The first window ends in the outbox.
    let mut matches = Matches::new(&filter).expecting(1);
    assert_eq!(matches.next(store).await.unwrap().unwrap().ids(), events[..2]);
    let rest = matches.next(store).await.unwrap().unwrap().ids();
    assert_eq!(rest, [events[2], deliveries[0], deliveries[1]]);
    assert!(matches.is_finished() && matches.next(store).await.unwrap().is_none());
    let mut resumed = Matches::new(&filter).after(Some(deliveries[0]));
    assert_eq!(resumed.next(store).await.unwrap().unwrap().ids(), deliveries[1..]);

    let replays = repaired(subject, REPLAY, &rest[..2]).await;
    assert_eq!(replays.iter().flatten().map(|id| id.is_delivery()).collect::<Vec<_>>(), [false, true]);
    let unchanged = store.list_among(&ListRequest::new(&filter), &rest).await.unwrap();
    assert_eq!(unchanged.rows.iter().map(|row| row.id).collect::<Vec<_>>(), deliveries[1..]);
}
