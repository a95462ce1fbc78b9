//! Catch-ups: each retained event is delivered or reported as omitted, and the job outlives the command that started
//! it.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, When, at,
    deliveries::{
        MAIL, SMS, claim_events, claim_queue, dead, handed_over, handing, of_key, open_queues, orders, purge,
        reject_first,
    },
    mark, repeating, request,
};
use crate::{events::OrderPlaced, subject::Subject};
use chrono::DateTime;
use outbox_core::{
    EventName, OutboxEvent, OutboxOperator, OutboxStore, RowId,
    operate::{CatchUpReport, HandlerState, Omission, PurgeTarget},
    spi::{
        Announcement, AttemptOutcome, ClaimRequest, Transition,
        catch_up::{Job, Reached, Step},
    },
    testing::Inspect,
};
use std::time::Duration;

async fn everything(subject: &impl Subject, handler: &str) -> CatchUpReport {
    subject.store().catch_up(&repeating(handler, DateTime::UNIX_EPOCH), "ann", None).await.unwrap()
}

/// Stores three events with one ordering key, and returns their ids. The handlers `MAIL` and `SMS` have handled all
/// three, except that `SMS` rejected the first event, whose dead letter an operator then skipped.
async fn first_is_skipped(subject: &impl Subject) -> Vec<RowId> {
    open_queues(subject).await;
    let ids = subject.append(&[1, 2, 3].map(of_key)).await;
    let (token, rows) = claim_events(subject, 1, 0).await;
    let Transition::Dead(mut outcome) = dead() else { unreachable!() };
    outcome.progress =
        [(MAIL.to_owned(), HandlerState::Done), (SMS.to_owned(), HandlerState::Refused)].into();
    mark(subject, token, &rows, &Transition::Dead(outcome), at(0)).await;
    subject.store().skip(ids[0], "ann", None).at(1).await.unwrap();
    let (token, rows) = claim_events(subject, 9, 2).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(2)).await;
    ids
}

pub async fn a_skipped_event_is_given_to_the_handlers_that_had_it_and_named_for_others(
    subject: &impl Subject,
) {
    let ids = first_is_skipped(subject).await;
    assert!(everything(subject, MAIL).await.is_complete());
    assert_eq!(orders(&claim_queue(subject, MAIL, 3).await.1), [1, 2, 3]);
    let report = everything(subject, SMS).await;
    assert_eq!((report.is_complete(), report.left_out.rows), (false, vec![(ids[0], Omission::Skipped)]));
    assert_eq!(orders(&claim_queue(subject, SMS, 3).await.1), [2, 3]);
}

pub async fn a_dead_letter_is_not_repeated_if_later_events_may_be_purged(subject: &impl Subject) {
    let ids = first_is_skipped(subject).await;
    assert_eq!(purge(subject, PurgeTarget::Dispatched, 3).await.rows, 2);
    let report = everything(subject, MAIL).await;
    assert_eq!((report.events, report.left_out.rows), (0, vec![(ids[0], Omission::Overtaken)]));
}

pub async fn a_delivery_gets_its_turn_when_the_one_before_it_is_replaced(subject: &impl Subject) {
    open_queues(subject).await;
    let store = subject.store();
    let mut events = [1, 2].map(of_key);
    events[1].event_version = 2;
    subject.append(&events).await;
    let routes = [1, 2].map(|version| EventName::new(OrderPlaced::EVENT_TYPE, version));
    let request = ClaimRequest { routes: &routes, ..request(9) };
    let rows = store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    mark(subject, request.token, &rows[..1], &Transition::Dispatched, at(0)).await;
    mark(subject, request.token, &rows[1..], &handing(&[MAIL], Transition::Dispatched), at(0)).await;
    let job = Job::new(MAIL, DateTime::UNIX_EPOCH, "ann");
    let mut step = Step::new(job, &store.control().await.unwrap());
    step.rows = 1;
    store.catch_up_step(&mut step).await.unwrap();
    assert_eq!(claim_queue(subject, MAIL, 1).await.1, [], "it is behind a version that nothing reads");
    while step.reached == Reached::Row {
        store.catch_up_step(&mut step).await.unwrap();
    }
    assert_eq!(orders(&claim_queue(subject, MAIL, 2).await.1), [1]);
}

pub async fn no_event_is_purged_until_a_catch_up_has_ended(subject: &impl Subject) {
    first_is_skipped(subject).await;
    let store = subject.store();
    let next = async |job: Job| {
        let mut step = Step::new(job, &store.control().await.unwrap());
        step.rows = 1;
        store.catch_up_step(&mut step).await.unwrap();
        step
    };
    let first = next(Job::new(MAIL, DateTime::UNIX_EPOCH, "ann")).await;
    for target in [PurgeTarget::Dispatched, PurgeTarget::Resolved] {
        let purged = purge(subject, target, 3).await;
        assert_eq!((purged.rows, purged.busy), (0, true));
    }
    // Another process takes over the job. The first process must then stop, or it would repeat an event out of order.
    let mut step = next(store.control().await.unwrap().catch_ups.remove(0)).await;
    assert_eq!(next(first.job).await.reached, Reached::TakenOver);
    while step.reached == Reached::Row {
        step = next(step.job).await;
    }
    assert_eq!((step.reached, step.job.events), (Reached::End, 3));
    assert_eq!(orders(&claim_queue(subject, MAIL, 3).await.1), [1, 2, 3]);
    assert_eq!(purge(subject, PurgeTarget::Dispatched, 3).await.rows, 2);
}

pub async fn a_catch_up_keeps_the_order_and_what_was_skipped(subject: &impl Subject) {
    let ids = handed_over(subject, &[1, 2, 3, 4].map(of_key)).await;
    let store = subject.store();
    // The handler has processed event 1, an operator has skipped 2, 3 is dead, and 4 is pending.
    let (token, rows) = claim_queue(subject, MAIL, 1).await;
    mark(subject, token, &rows[..1], &Transition::Deleted, at(1)).await;
    mark(subject, token, &rows[1..], &Transition::Release, at(1)).await;
    store.skip(reject_first(subject, MAIL, 2).await, "ann", None).at(2).await.unwrap();
    reject_first(subject, MAIL, 3).await;
    // The handler has processed event 5, which is dead for another handler, and hasn't received 6 yet.
    subject.append(&[5, 6].map(of_key)).await;
    let (token, rows) = claim_events(subject, 1, 4).await;
    let Transition::Dead(mut outcome) = dead() else { unreachable!() };
    outcome.progress.insert(MAIL.to_owned(), HandlerState::Done);
    mark(subject, token, &rows, &Transition::Dead(outcome), at(4)).await;
    let mut request = repeating(MAIL, DateTime::UNIX_EPOCH);
    let before = store.all_deliveries().await.unwrap();
    request.dry_run = true;
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 4);
    assert_eq!(store.all_deliveries().await.unwrap(), before);
    request.dry_run = false;
    let report = store.catch_up(&request, "ann", None).await.unwrap();
    assert_eq!((report.events, report.oldest, report.busy_keys), (4, at(0), vec![]));
    assert_eq!(report.left_out.rows, [(ids[1], Omission::Skipped)]);
    assert_eq!(orders(&claim_queue(subject, MAIL, 5).await.1), [1, 3, 4, 5]);
    assert_eq!(orders(&claim_queue(subject, SMS, 5).await.1), [1, 2, 3, 4]);
}

pub async fn a_catch_up_of_one_event_moves_the_waiting_deliveries_if_it_selects_all(subject: &impl Subject) {
    handed_over(subject, &[1, 2, 3].map(of_key)).await;
    let store = subject.store();
    let mut request = repeating(MAIL, DateTime::UNIX_EPOCH);
    // The deliveries of a catch-up record an operator, as skipped deliveries do.
    store.catch_up(&request, "ann", None).await.unwrap();
    store.replay(reject_first(subject, MAIL, 1).await, "ann", None).await.unwrap();
    let (token, rows) = claim_queue(subject, MAIL, 2).await;
    mark(subject, token, &rows, &Transition::Deleted, at(2)).await;
    let (token, rows) = claim_queue(subject, MAIL, 3).await;
    mark(subject, token, &rows[..1], &Transition::TooLate, at(3)).await;
    mark(subject, token, &rows[1..], &Transition::Release, at(3)).await;
    request.event = Some(OrderPlaced::EVENT_TYPE);
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 3);
    assert_eq!(orders(&claim_queue(subject, MAIL, 4).await.1), [1, 2, 3]);
}

pub async fn a_catch_up_keeps_the_place_of_a_delivery_whose_version_is_declined(subject: &impl Subject) {
    let store = subject.store();
    let [old, new] = [1, 2].map(|version| EventName::new(OrderPlaced::EVENT_TYPE, version));
    let reads = |event: &EventName, handler: &str| (event.clone(), [handler.to_owned()].into());
    // The second build has no program name, so the handler is owed version 2 only while that build runs.
    for (program, handlers) in
        [("shop", [reads(&old, MAIL), reads(&new, SMS)].into()), ("", [reads(&old, MAIL)].into())]
    {
        let publications = &[];
        let proceed = &[];
        let lasts = Duration::from_hours(1);
        let relay = &format!("{program}-1");
        let announcement = Announcement {
            schedules: &[],
            relay,
            program,
            handlers: &handlers,
            publications,
            proceed,
            lasts,
            is_new: true,
        };
        store.announce(&announcement).await.unwrap();
    }
    let everything = repeating(MAIL, DateTime::UNIX_EPOCH);
    store.catch_up(&everything, "ann", None).await.unwrap();
    let mut events = [1, 2, 3].map(of_key);
    events[1].event_version = 2;
    events[2].event_version = 2;
    subject.append(&events).await;
    let request = ClaimRequest { routes: &[old, new], ..request(9) };
    let rows = store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    mark(subject, request.token, &rows[..2], &Transition::Dispatched, at(0)).await;
    mark(subject, request.token, &rows[2..], &handing(&[MAIL], Transition::Dispatched), at(0)).await;
    store.catch_up(&everything, "ann", None).await.unwrap();
    let deliveries = store.all_deliveries().await.unwrap();
    let messages: Vec<_> = deliveries.iter().map(|row| row.envelope.message_id).collect();
    assert_eq!(messages, [events[0].message_id, events[2].message_id]);
}

pub async fn fencing_tokens_continue_from_the_delivery_that_a_catch_up_replaces(subject: &impl Subject) {
    handed_over(subject, &[of_key(1)]).await;
    let retry = Transition::Retry { delay: Duration::ZERO, outcome: AttemptOutcome::default() };
    let mut tokens = Vec::new();
    // The catch-ups replace a late success, the success of a catch-up, and a delivery that waits.
    let (done, retry) = (&Transition::Deleted, &retry);
    for (is_caught_up, result) in [(false, retry), (false, done), (true, done), (true, retry), (true, done)] {
        if is_caught_up {
            assert_eq!(everything(subject, MAIL).await.events, 1);
        }
        let (token, rows) = claim_queue(subject, MAIL, 1).await;
        tokens.push(rows[0].claims);
        mark(subject, token, &rows, result, at(1)).await;
    }
    assert_eq!(tokens, [2, 3, 4, 5, 6]);
}

pub async fn fencing_tokens_continue_from_the_replay_of_an_event(subject: &impl Subject) {
    open_queues(subject).await;
    subject.append(&[of_key(1)]).await;
    for _ in 0..2 {
        let (token, rows) = claim_events(subject, 1, 0).await;
        mark(subject, token, &rows, &dead(), at(0)).await;
        subject.store().replay(rows[0].id, "ann", None).await.unwrap();
    }
    let (token, rows) = claim_events(subject, 1, 0).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(0)).await;
    everything(subject, MAIL).await;
    assert_eq!([rows[0].claims, claim_queue(subject, MAIL, 1).await.1[0].claims], [3, 4]);
}
