//! What stays recorded about each handler of an event.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    When, at, claim,
    deliveries::{
        MAIL, SMS, claim_events, claim_queue, handed_over, handing, of_key, open_queues, purge, queue,
    },
    mark, repeating, request,
};
use crate::{
    events::{OrderPlaced, placed},
    subject::Subject,
};
use outbox_core::{
    Envelope, ErrorClass, OutboxOperator, OutboxStore, RowId, Scheduled,
    operate::{
        Erase, HandlerHistory, HandlerOutcome, HandlerState, ListFilter, ListRequest, Progress, PurgeTarget,
        StateFilter,
    },
    spi::{AttemptOutcome, ClaimRequest, FailedAttempt, Transition},
};
use std::time::Duration;

fn failure(class: ErrorClass, error: &str, done: &[&str]) -> AttemptOutcome {
    let progress: Progress = done.iter().map(|id| ((*id).to_owned(), HandlerState::Done)).collect();
    AttemptOutcome::new(
        progress,
        vec![FailedAttempt { handler: Some(MAIL.into()), class, error: error.into() }],
    )
}

fn retry() -> Transition {
    Transition::Retry { delay: Duration::from_secs(1), outcome: failure(ErrorClass::Transient, "busy", &[]) }
}

async fn ids(subject: &impl Subject, filter: &ListFilter) -> Vec<RowId> {
    subject.store().list(&ListRequest::new(filter)).await.unwrap().rows.iter().map(|row| row.id).collect()
}

async fn deliveries_of_mail(subject: &impl Subject) -> Vec<RowId> {
    let mut filter = ListFilter::default();
    filter.handler = Some(MAIL.to_owned());
    ids(subject, &filter).await
}

/// Lets the first delivery of `MAIL` fail once, and then all of them succeed, at the second 5. Returns the first.
async fn succeed_late(subject: &impl Subject) -> RowId {
    let (token, rows) = claim_queue(subject, MAIL, 1).await;
    mark(subject, token, &rows[..1], &retry(), at(1)).await;
    mark(subject, token, &rows[1..], &Transition::Release, at(1)).await;
    let (token, again) = claim_queue(subject, MAIL, 5).await;
    assert_eq!(mark(subject, token, &again, &Transition::Deleted, at(5)).await.marked, rows.len() as u64);
    rows[0].id
}

pub async fn a_delivery_is_kept_after_a_late_success_until_it_is_purged(subject: &impl Subject) {
    let store = subject.store();
    let events = handed_over(subject, &[of_key(1), of_key(2)]).await;
    let late = succeed_late(subject).await;
    assert_eq!(deliveries_of_mail(subject).await, [late], "a first attempt leaves nothing");
    for shown in [events[0], late] {
        let histories = HandlerHistory::read(store, &store.show(shown, false).await.unwrap()).await.unwrap();
        let mail = &histories[0];
        assert_eq!((&*mail.handler, mail.outcome, mail.row), (MAIL, HandlerOutcome::Succeeded, late));
        assert_eq!((mail.failure_count(), &*mail.failures[0].error, mail.succeeded_at()), (1, "busy", at(5)));
        let others: Vec<_> = histories[1..].iter().map(|other| (&*other.handler, other.outcome)).collect();
        assert_eq!(others, Vec::from_iter((shown != late).then_some((SMS, HandlerOutcome::Waiting))));
    }
    assert_eq!(store.signals().at(6).await.unwrap().handlers[0].open_deliveries(), 0);
    assert_eq!(purge(subject, PurgeTarget::Dispatched, 4).await.rows, 2, "the events");
    assert_eq!(purge(subject, PurgeTarget::Dispatched, 6).await.rows, 1, "the delivery");
    assert_eq!(purge(subject, PurgeTarget::History, 6).await.rows, 1, "its failure");
}

pub async fn a_kept_delivery_gives_way_to_a_new_one(subject: &impl Subject) {
    let store = subject.store();
    open_queues(subject).await;
    subject.append(&[of_key(1).with_aggregate("order", "1")]).await;
    let (token, rows) = claim_events(subject, 9, 0).await;
    mark(subject, token, &rows, &handing(&[MAIL], Transition::Dispatched), at(0)).await;
    let first = succeed_late(subject).await;

    let mut again = repeating(MAIL, at(0).unwrap());
    again.event = Some("orders.order-placed");
    assert_eq!(store.catch_up(&again, "ann", None).await.unwrap().events, 1);
    let second = succeed_late(subject).await;
    assert!(second != first && deliveries_of_mail(subject).await == [second]);
    let mut skipped = ListFilter::default();
    skipped.state = StateFilter::Skipped;
    assert_eq!(ids(subject, &skipped).await, [], "an operator has caused it, but not skipped it");

    assert_eq!(store.erase(&Erase::new("order", "1")).await.unwrap().events, 1);
    assert_eq!(deliveries_of_mail(subject).await, []);
    assert_eq!(purge(subject, PurgeTarget::History, 99).await.rows, 0, "the failures are erased too");
}

pub async fn a_scheduled_event_keeps_its_due_time_through_retries_and_hand_overs(subject: &impl Subject) {
    open_queues(subject).await;
    let due = at(100).unwrap() + Duration::from_millis(250);
    let scheduled =
        || Envelope::new(&Scheduled::at(due, OrderPlaced { order_id: 1, total_cents: 1 })).unwrap();
    let moved = scheduled().with_header(Envelope::DUE_HEADER, "0").with_header("note", "a\0\"}");
    let events = [scheduled(), placed(2), moved];
    subject.append(&events).await;
    let check = |rows: &[outbox_core::observe::ClaimedRow], knows_of_move: bool| {
        assert_eq!(rows.len(), 3);
        let times = [due, events[1].occurred_at].into_iter().chain(knows_of_move.then_some(due));
        for (event, due) in events.iter().zip(times) {
            let row = rows.iter().find(|row| row.envelope.message_id == event.message_id).unwrap();
            assert_eq!((row.due_at(), row.envelope.headers.get("note")), (due, event.headers.get("note")));
        }
    };
    for (second, transition) in
        [(101, handing(&[MAIL], retry())), (110, retry()), (120, handing(&[SMS], retry()))]
    {
        let (token, rows) = claim(subject, 9, at(second)).await;
        check(&rows, second == 101);
        mark(subject, token, &rows, &transition, at(second)).await;
    }
    for (handler, second) in [(MAIL, 130), (MAIL, 140), (SMS, 140)] {
        let request = ClaimRequest { routes: &queue(handler), ..request(9) };
        let rows = subject.store().claim(&request).at(second).await.unwrap().rows;
        check(&rows, handler == MAIL);
        mark(subject, request.token, &rows, &retry(), at(second)).await;
    }
}

pub async fn a_handler_selects_the_dead_letters_that_it_is_counted_for(subject: &impl Subject) {
    let store = subject.store();
    open_queues(subject).await;
    let events = subject.append(&[placed(1), placed(2), placed(3), placed(4)]).await;
    let (token, rows) = claim(subject, 9, at(0)).await;
    for (row, error, done) in
        [(0, "550 100% full_box", &[SMS][..]), (1, "550 100 x fullXbox", &[]), (2, "Full", &[MAIL])]
    {
        mark(
            subject,
            token,
            &rows[row..=row],
            &Transition::Dead(failure(ErrorClass::Terminal, error, done)),
            at(0),
        )
        .await;
    }
    mark(subject, token, &rows[3..], &Transition::Dispatched, at(0)).await;
    let signals = store.signals().at(1).await.unwrap();
    for (handler, expected) in signals.handlers.iter().zip([&events[..2], &events[1..3]]) {
        let mut filter = ListFilter::default();
        filter.handler = Some(handler.id.clone());
        assert_eq!(ids(subject, &filter).await, [], "without its events, only deliveries");
        filter.handler_events.clone_from(&handler.versions);
        assert_eq!((&*ids(subject, &filter).await, handler.dead_letters()), (expected, 2), "{}", handler.id);
    }
    for (text, expected) in
        [("550", &events[..2]), ("% full_", &events[..1]), ("Full", &events[2..3]), ("\0", &[]), ("'\\", &[])]
    {
        let mut filter = ListFilter::default();
        filter.set("error", text).unwrap();
        assert_eq!(ids(subject, &filter).await, expected, "{text:?}");
    }
}
