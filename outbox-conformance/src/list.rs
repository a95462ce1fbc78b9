//! Lists of rows, their filters and pages, and replay plans.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, LEASE, When, at, claim, mark, request};
use crate::{
    events::{placed, placed_many},
    subject::Subject,
};
use outbox_core::{
    Envelope, ErrorClass, MessageId, OutboxOperator, OutboxStore, RowId, Status,
    operate::{ListFilter, ListRequest, OperateError, Progress, Purge, PurgeTarget, ReplayPlan, StateFilter},
    spi::{AttemptOutcome, FailedAttempt, Transition, search_page},
};
use std::time::Duration;

fn failed(class: ErrorClass) -> AttemptOutcome {
    let failed = FailedAttempt { handler: Some("a.b".into()), class, error: "no".into() };
    AttemptOutcome::new(Progress::new(), vec![failed])
}

/// A function that sets conditions on a list filter.
type Set = fn(&mut ListFilter);

fn filter(set: impl FnOnce(&mut ListFilter)) -> ListFilter {
    let mut filter = ListFilter::default();
    set(&mut filter);
    filter
}

async fn found(subject: &impl Subject, filter: &ListFilter) -> Vec<RowId> {
    let page = subject.store().list(&ListRequest::new(filter)).await.unwrap();
    assert_eq!(page.unreadable, []);
    page.rows.iter().map(|row| row.id).collect()
}

/// Stores a message and makes it a dead letter.
async fn dead(subject: &impl Subject, class: ErrorClass) -> RowId {
    let id = subject.append(&[placed(1)]).await[0];
    let (token, rows) = claim(subject, 1, at(0)).await;
    assert_eq!(rows[0].id, id);
    mark(subject, token, &rows, &Transition::Dead(failed(class)), at(0)).await;
    id
}

/// Claims the only row that is due, applies the state change `transition` to the row, and returns its id.
async fn finish(subject: &impl Subject, transition: &Transition) -> RowId {
    let (token, rows) = claim(subject, 1, at(0)).await;
    mark(subject, token, &rows, transition, at(0)).await;
    rows[0].id
}

pub async fn every_state_finds_its_rows_and_no_others(subject: &impl Subject) {
    let resolved = dead(subject, ErrorClass::Terminal).await;
    subject.store().replay(resolved, "ann", Some("fixed")).await.unwrap();
    let dispatched = finish(subject, &Transition::Dispatched).await;
    let replayed = dead(subject, ErrorClass::Timeout).await;
    let pending = subject.store().replay(replayed, "ann", Some("fixed")).await.unwrap();
    let later = Transition::Retry { delay: Duration::from_hours(9), outcome: failed(ErrorClass::Transient) };
    assert_eq!(finish(subject, &later).await, pending);
    let waiting = dead(subject, ErrorClass::Panic).await;
    let claimed = subject.append(&[placed(2)]).await[0];
    claim(subject, 1, at(0)).await;

    let all = vec![resolved, dispatched, replayed, pending, waiting, claimed];
    for (state, expected) in [
        (StateFilter::Any, all.clone()),
        (StateFilter::Live, vec![pending, claimed]),
        (StateFilter::Status(Status::Pending), vec![pending]),
        (StateFilter::Status(Status::Claimed), vec![claimed]),
        (StateFilter::Status(Status::Dispatched), vec![dispatched]),
        (StateFilter::Status(Status::Dead), vec![resolved, replayed, waiting]),
        (StateFilter::Unresolved, vec![replayed, waiting]),
        (StateFilter::Replayable, vec![waiting]),
    ] {
        let of = filter(|filter| filter.state = state);
        assert_eq!(found(subject, &of).await, expected, "{state:?}");
        let of = filter(|filter| (filter.state, filter.event_version) = (state, Some(1)));
        assert_eq!(found(subject, &of).await, expected, "{state:?} of version 1");
        let both = filter(|filter| {
            filter.state = state;
            filter.claimed_by = Some("relay-1".into());
        });
        let expected: Vec<_> = expected.into_iter().filter(|id| *id == claimed).collect();
        assert_eq!(found(subject, &both).await, expected, "{state:?} of a relay");
    }
    let failed = filter(|filter| filter.failed = true);
    assert_eq!(found(subject, &failed).await, [resolved, replayed, pending, waiting]);
    let panicked = filter(|filter| filter.class = Some(ErrorClass::Panic));
    assert_eq!(found(subject, &panicked).await, [waiting]);
    let transient = filter(|filter| filter.class = Some(ErrorClass::Transient));
    assert_eq!(found(subject, &transient).await, [pending]);
    let terminal = filter(|filter| filter.class = Some(ErrorClass::Terminal));
    assert_eq!(found(subject, &terminal).await, [resolved]);
}

pub async fn skipped_rows_are_found_with_their_operators(subject: &impl Subject) {
    let dead_letter = dead(subject, ErrorClass::Terminal).await;
    let waiting = subject.append(&[placed(2)]).await[0];
    subject.store().skip(dead_letter, "ann", Some("order cancelled")).await.unwrap();
    subject.store().skip(waiting, "ben", None).await.unwrap();
    // The second replay resolves the dead letter and the first replay, which weren't skipped.
    let mut replayed = dead(subject, ErrorClass::Timeout).await;
    for transition in [Transition::Dead(failed(ErrorClass::Timeout)), Transition::Dispatched] {
        replayed = subject.store().replay(replayed, "ann", Some("fixed")).await.unwrap();
        assert_eq!(finish(subject, &transition).await, replayed);
    }

    // Later, the replay that was dispatched is purged.
    for (now, purged) in [(at(0), 0), (at(10_000), 1)] {
        let target = PurgeTarget::Dispatched;
        let older_than = Duration::from_secs(5_000);
        let purge = Purge { target, older_than, limit: 100 };
        assert_eq!(subject.store().purge(&purge).when(now).await.unwrap().rows, purged);
        let skipped = filter(|filter| filter.state = StateFilter::Skipped);
        let page = subject.store().list(&ListRequest::new(&skipped)).await.unwrap();
        let by: Vec<_> = page.rows.iter().map(|row| (row.id, row.operated_by.as_deref().unwrap())).collect();
        assert_eq!(by, [(dead_letter, "ann"), (waiting, "ben")]);
    }
}

pub async fn every_condition_narrows_what_is_found(subject: &impl Subject) {
    let mut one = placed(1).with_ordering_key("k-1");
    one.aggregate_type = Some("order".into());
    one.aggregate_id = Some("7".into());
    one.correlation_id = Some("talk".into());
    let two = placed(2);
    let other = Envelope::stored(MessageId::new(), "newer.event".into(), 7, "{}".into());
    let ids = subject.append(&[one.clone(), two.clone(), other]).await;
    let at_hours = |hours: u64| Duration::from_hours(hours);
    let cases: [(Set, &[usize]); 10] = [
        (|filter| filter.event_type = Some("orders.order-placed".into()), &[0, 1]),
        (|filter| filter.event_type = Some("orders.order".into()), &[]),
        (|filter| filter.event_version = Some(7), &[2]),
        (|filter| filter.ordering_key = Some("k-1".into()), &[]),
        (|filter| filter.aggregate_type = Some("order".into()), &[0]),
        (|filter| filter.aggregate_id = Some("7".into()), &[0]),
        (|filter| filter.aggregate_id = Some("8".into()), &[]),
        (|filter| filter.correlation_id = Some("talk".into()), &[0]),
        (|filter| filter.claimed_by = Some("relay-1".into()), &[]),
        (|filter| filter.class = Some(ErrorClass::Timeout), &[]),
    ];
    for (n, (set, expected)) in cases.into_iter().enumerate() {
        let expected: Vec<_> = expected.iter().map(|index| ids[*index]).collect();
        assert_eq!(found(subject, &filter(set)).await, expected, "case {n}");
    }
    let keyed = filter(|filter| filter.ordering_key.clone_from(&one.ordering_key));
    assert_eq!(found(subject, &keyed).await, [ids[0]], "a key as it is stored");
    let message = filter(|filter| filter.message_id = Some(two.message_id));
    assert_eq!(found(subject, &message).await, [ids[1]]);
    let conversation = filter(|filter| filter.correlation_id = Some(two.message_id.to_string()));
    assert_eq!(found(subject, &conversation).await, [ids[1]], "it began the conversation");
    let both = filter(|filter| {
        filter.message_id = Some(two.message_id);
        filter.event_version = Some(7);
    });
    assert_eq!(found(subject, &both).await, [], "conditions add up");
    // The rows were stored before the pinned clock of 2040, and long after 1990.
    let young = filter(|filter| filter.newer_than = Some(at_hours(1)));
    let old = filter(|filter| filter.older_than = Some(at_hours(1)));
    for (of, expected) in [(&young, 0), (&old, 3)] {
        let request = ListRequest { as_of: at(0), ..ListRequest::new(of) };
        assert_eq!(subject.store().list(&request).await.unwrap().rows.len(), expected);
    }
    assert_eq!(found(subject, &young).await, ids);
    assert_eq!(found(subject, &old).await, []);
    let ancient = filter(|filter| filter.older_than = Some(Duration::MAX));
    assert_eq!(found(subject, &ancient).await, [], "no row has the maximum age");
}

pub async fn pages_go_on_where_the_last_one_ended(subject: &impl Subject) {
    let ids = subject.append(&placed_many(7)).await;
    let all = ListFilter::default();
    let live = filter(|filter| filter.state = StateFilter::Live);
    for (of, newest_first) in [(&all, false), (&all, true), (&live, false), (&live, true)] {
        let mut seen = Vec::new();
        let mut after = None;
        loop {
            let request = ListRequest { newest_first, after, limit: 3, ..ListRequest::new(of) };
            let page = subject.store().list(&request).await.unwrap();
            assert!(page.rows.len() <= 3);
            seen.extend(page.rows.iter().map(|row| row.id));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let mut expected = ids.clone();
        if newest_first {
            expected.reverse();
        }
        assert_eq!(seen, expected);
    }
    let none = ListRequest { limit: 0, ..ListRequest::new(&all) };
    assert_eq!(subject.store().list(&none).await.unwrap().rows, []);
    let many = ListRequest { limit: u32::MAX, ..ListRequest::new(&all) };
    assert_eq!(subject.store().list(&many).await.unwrap().rows.len(), 7);
}

pub async fn contents_are_returned_only_on_request(subject: &impl Subject) {
    let envelope = placed(1).with_header("tenant", "acme");
    let id = subject.append(std::slice::from_ref(&envelope)).await[0];
    let all = ListFilter::default();
    let page = subject.store().list(&ListRequest::new(&all)).await.unwrap();
    assert_eq!(page.rows[0].contents, None);
    assert_eq!(subject.store().show(id, false).await.unwrap().row, page.rows[0]);
    let page = subject.store().list(&ListRequest { contents: true, ..ListRequest::new(&all) }).await.unwrap();
    let contents = page.rows[0].contents.clone().unwrap();
    assert_eq!((contents.payload, contents.headers), (envelope.payload, r#"{"tenant":"acme"}"#.to_owned()));
    assert_eq!(subject.store().show(id, true).await.unwrap().row, page.rows[0]);
    assert!(!format!("{page:?}").contains("acme"), "{page:?}");
    let page = subject.store().list(&ListRequest { headers: true, ..ListRequest::new(&all) }).await.unwrap();
    let contents = page.rows[0].contents.clone().unwrap();
    assert_eq!((&*contents.payload, &*contents.headers), ("", r#"{"tenant":"acme"}"#));
}

pub async fn a_row_is_shown_with_its_attempts_and_its_replays(subject: &impl Subject) {
    let first = dead(subject, ErrorClass::Terminal).await;
    let second = subject.store().replay(first, "ann", Some("fixed")).await.unwrap();
    finish(subject, &Transition::Dead(failed(ErrorClass::Timeout))).await;
    let third = subject.store().replay(second, "ann", Some("fixed")).await.unwrap();
    claim(subject, 1, at(0)).await;
    for id in [first, second, third] {
        let shown = subject.store().show(id, false).await.unwrap();
        assert_eq!((shown.row.id, shown.replay_chain), (id, vec![first, second, third]));
    }
    let shown = subject.store().show(second, false).await.unwrap();
    let row = &shown.row;
    assert_eq!((row.known_status(), row.attempts, row.claims), (Some(Status::Dead), 1, 2));
    assert_eq!((row.replay, row.replayed_as), (1, Some(third)));
    assert_eq!((row.operated_by.as_deref(), row.operator_reason.as_deref()), (Some("ann"), Some("fixed")));
    assert_eq!((row.error_class.as_deref(), row.last_error.as_deref()), (Some("timeout"), Some("no")));
    assert_eq!((row.finished_at, row.resolved_at, row.claimed_by.as_deref()), (at(0), None, None));
    let [attempt] = &shown.attempts[..] else { panic!("{:?}", shown.attempts) };
    assert_eq!((attempt.attempt, &*attempt.relay, &*attempt.class), (1, "relay-1", "timeout"));
    assert_eq!((attempt.handler.as_deref(), &*attempt.error), (Some("a.b"), "no"));
    assert_eq!(Some(attempt.failed_at), at(0));
    let live = subject.store().show(third, false).await.unwrap().row;
    assert_eq!((live.claimed_by.as_deref(), live.finished_at), (Some("relay-1"), None));
    assert_eq!(live.lease_expires_at, at(i64::try_from(LEASE.as_secs()).unwrap()));
    let nothing = subject.store().show(RowId(i64::MAX), false).await;
    assert!(matches!(nothing, Err(OperateError::NotFound(RowId(i64::MAX)))), "{nothing:?}");
}

pub async fn a_plan_replays_only_its_rows_and_checks_each(subject: &impl Subject) {
    let mut ids = Vec::new();
    for class in [ErrorClass::Timeout, ErrorClass::Terminal, ErrorClass::Timeout, ErrorClass::Timeout] {
        ids.push(dead(subject, class).await);
    }
    let store = subject.store();
    // A plan ignores the state of the filter, because only dead letters can be replayed.
    let timeouts = filter(|filter| {
        filter.class = Some(ErrorClass::Timeout);
        filter.state = StateFilter::Live;
    });
    let plan = ReplayPlan::find(store, &timeouts, 2).await.unwrap();
    assert_eq!((plan.rows().len(), plan.is_complete()), (2, false));
    let plan = ReplayPlan::find(store, &timeouts, 3).await.unwrap();
    let planned: Vec<_> = plan.rows().iter().map(|row| row.id).collect();
    assert_eq!((&planned, plan.is_complete()), (&vec![ids[0], ids[2], ids[3]], true));
    assert_eq!(claim(subject, 9, at(1)).await.1, [], "a plan changes nothing");
    let rest = ReplayPlan::find_after(store, Some(ids[0]), &timeouts, 9).await.unwrap();
    assert_eq!(rest.rows(), &plan.rows()[1..]);

    store.skip(ids[2], "bob", None).at(1).await.unwrap();
    let late = dead(subject, ErrorClass::Timeout).await;
    let refused = plan.clone().execute(store, "", None).await;
    assert!(matches!(refused, Err(OperateError::Text { .. })), "{refused:?}");
    let done = plan.execute(store, "ann", Some("fixed")).await.unwrap();
    assert_eq!(done.iter().map(|done| done.dead_letter).collect::<Vec<_>>(), planned);
    assert!(matches!(done[1].result, Err(OperateError::State { .. })), "{done:?}");
    let replays: Vec<_> = claim(subject, 9, at(2)).await.1.iter().map(|row| Ok(row.id)).collect();
    assert_eq!(replays, [&done[0], &done[2]].map(|done| done.result.as_ref().copied().map_err(drop)));
    let next = ReplayPlan::find(store, &timeouts, 9).await.unwrap();
    assert_eq!(next.rows().iter().map(|row| row.id).collect::<Vec<_>>(), [late]);
}

pub async fn rows_are_listed_by_what_they_wait_for(subject: &impl Subject) {
    let ids = subject.append(&[placed(1)]).await;
    claim(subject, 1, at(-120)).await;
    let keyed = |n| placed(n).with_ordering_key("k");
    let others = subject.append(&[placed(2), placed(3), keyed(4), keyed(5), placed(6)]).await;
    let (token, rows) = claim(subject, 2, at(0)).await;
    let retry = |outcome| Transition::Retry { delay: Duration::from_secs(100), outcome };
    mark(subject, token, &rows[..1], &retry(failed(ErrorClass::Timeout)), at(0)).await;
    mark(subject, token, &rows[1..], &retry(AttemptOutcome::default()), at(0)).await;
    let first = request(1);
    let found = subject.store().claim_ordered(&first, BESIDE).at(0).await.unwrap().rows;
    mark(subject, first.token, &found, &Transition::Dead(failed(ErrorClass::Terminal)), at(0)).await;
    assert_eq!(subject.store().claim_ordered(&request(1), BESIDE).at(0).await.unwrap().rows, []);
    for (state, expected) in [
        (StateFilter::Expired, vec![ids[0]]),
        (StateFilter::Retrying, vec![others[0]]),
        (StateFilter::Scheduled, vec![others[1]]),
        (StateFilter::Blocked, vec![others[3]]),
        (StateFilter::Ready, vec![others[4]]),
        (StateFilter::Waiting, vec![others[1], others[3], others[4]]),
    ] {
        for newest_first in [false, true] {
            let of = filter(|filter| filter.state = state);
            let request = ListRequest { as_of: at(0), newest_first, ..ListRequest::new(&of) };
            let page = subject.store().list(&request).await.unwrap();
            let mut ids: Vec<_> = page.rows.iter().map(|row| row.id).collect();
            ids.sort();
            assert_eq!(ids, expected, "{state:?}");
        }
    }
}

pub async fn dead_letters_are_selected_by_their_time_and_without_a_class(subject: &impl Subject) {
    let mut ids = Vec::new();
    for (second, class) in [(1, ErrorClass::Timeout), (2, ErrorClass::Uncertain), (3, ErrorClass::Timeout)] {
        ids.push(subject.append(&[placed(1)]).await[0]);
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &Transition::Dead(failed(class)), at(second)).await;
    }
    let live = subject.append(&[placed(2)]).await[0];
    let cases: [(Set, &[usize]); 4] = [
        (|filter| filter.dead_before = at(2), &[0]),
        (|filter| filter.dead_since = at(2), &[1, 2]),
        (|filter| (filter.dead_since, filter.dead_before) = (at(2), at(3)), &[1]),
        (|filter| (filter.dead_since, filter.not_class) = (at(2), Some(ErrorClass::Uncertain)), &[2]),
    ];
    for (n, (set, expected)) in cases.into_iter().enumerate() {
        let expected: Vec<_> = expected.iter().map(|index| ids[*index]).collect();
        for state in [StateFilter::Any, StateFilter::Replayable, StateFilter::Status(Status::Dead)] {
            let mut of = filter(set);
            of.state = state;
            assert_eq!(found(subject, &of).await, expected, "case {n}, {state:?}");
        }
    }
    let certain = filter(|filter| filter.not_class = Some(ErrorClass::Uncertain));
    assert_eq!(found(subject, &certain).await, [ids[0], ids[2], live], "also rows without an error");
}

pub async fn a_search_without_an_index_pauses_after_some_rows(subject: &impl Subject) {
    let mut rows = placed_many(7);
    rows[5].correlation_id = Some("talk".into());
    let ids = subject.append(&rows).await;
    let talk = filter(|filter| filter.correlation_id = Some("talk".into()));
    for (newest_first, pages) in [(false, vec![0, 1, 0]), (true, vec![1, 0, 0])] {
        let mut after = None;
        let mut seen = Vec::new();
        loop {
            let request = ListRequest { newest_first, after, max_read: Some(3), ..ListRequest::new(&talk) };
            let page = subject.store().list(&request).await.unwrap();
            assert!(page.rows.iter().all(|row| row.id == ids[5]), "{page:?}");
            seen.push(page.rows.len());
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(seen, pages, "newest first: {newest_first}");
    }
}

pub async fn a_search_for_a_page_continues_until_it_is_full_or_complete(subject: &impl Subject) {
    let mut rows = placed_many(12);
    for index in [1, 2, 9] {
        rows[index] = placed(1).with_aggregate("order", "7");
    }
    let ids = subject.append(&rows).await;
    let order = filter(|filter| filter.aggregate_id = Some("7".into()));
    for (newest_first, limit, expected, next) in
        [(false, 9, vec![1, 2, 9], None), (true, 9, vec![9, 2, 1], None), (true, 2, vec![9, 2], Some(ids[2]))]
    {
        let request = ListRequest { newest_first, limit, max_read: Some(2), ..ListRequest::new(&order) };
        let page = search_page(subject.store(), &request).await.unwrap();
        let expected: Vec<_> = expected.into_iter().map(|index| ids[index]).collect();
        assert_eq!((page.rows.iter().map(|row| row.id).collect::<Vec<_>>(), page.next), (expected, next));
    }
}
