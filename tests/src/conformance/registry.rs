//! Queues, retirement and catching up.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, at,
    deliveries::{
        MAIL, SMS, claim_events, claim_queue, dead, handed_over, handing, of_key, orders, reject_first, tidy,
    },
    mark, request,
};
use crate::{events::OrderPlaced, subject::Subject};
use chrono::DateTime;
use outbox_core::{
    EventName, OutboxEvent, OutboxOperator, OutboxStore,
    operate::{CatchUp, OperateError},
    spi::{Announcement, ClaimRequest, HandlerState, Transition},
    testing::Inspect,
};
use std::time::Duration;

pub async fn a_queue_closes_only_when_it_is_empty_and_unused(subject: &impl Subject) {
    handed_over(subject, &[of_key(1)]).await;
    let (token, rows) = claim_queue(subject, MAIL, 1).await;
    let letter = reject_first(subject, SMS, 1).await;
    let before = tidy(subject, 2).await;
    assert_eq!((before.queues.len(), before.fence.contains_key(&OrderPlaced::NAME)), (2, true));
    mark(subject, token, &rows, &Transition::Deleted, at(3)).await;
    let after = tidy(subject, 4).await;
    assert_eq!(after.queues, [SMS.to_owned()].into(), "a dead letter is open");
    assert_ne!(after.version, before.version);
    assert_eq!(tidy(subject, 5).await.version, after.version);
    subject.store().skip(letter, "ann", None).await.unwrap();
    let last = tidy(subject, 6).await;
    assert!(last.queues.is_empty() && last.fence.is_empty(), "{last:?}");
}

pub async fn retiring_deletes_only_what_has_ended(subject: &impl Subject) {
    handed_over(subject, &[1, 2, 3].map(of_key)).await;
    reject_first(subject, MAIL, 1).await;
    let store = subject.store();
    let typo = store.retire(MAIL, Some("orders.order-place"), "ann").await;
    assert!(matches!(typo, Err(OperateError::NotOwed { nearest: Some(_), .. })), "{typo:?}");
    assert_eq!(store.retire(MAIL, Some("orders.order-placed"), "ann").await.unwrap(), 3);
    assert_eq!(store.all_deliveries().await.unwrap().len(), 3);
    let handlers = store.signals().await.unwrap().handlers;
    let retired: Vec<_> =
        handlers.iter().map(|handler| (&*handler.id, handler.retired_by.as_deref())).collect();
    assert_eq!(
        retired,
        [(MAIL, Some("ann")), (SMS, None)],
        "its program is remembered, and doesn't bring it back"
    );
    let retired = store.catch_up(&CatchUp::new(MAIL, DateTime::UNIX_EPOCH), "ann", None).await;
    assert!(matches!(retired, Err(OperateError::NotOwed { .. })), "{retired:?}");
    assert_eq!(store.retire(SMS, None, "ann").await.unwrap(), 3);
    assert_eq!(store.control(None).await.unwrap().subscribed().count(), 0);
}

pub async fn a_catch_up_keeps_the_order_and_what_was_skipped(subject: &impl Subject) {
    handed_over(subject, &[1, 2, 3, 4].map(of_key)).await;
    let store = subject.store();
    // The handler has had 1, an operator has skipped 2, 3 is dead and 4 waits.
    let (token, rows) = claim_queue(subject, MAIL, 1).await;
    mark(subject, token, &rows[..1], &Transition::Deleted, at(1)).await;
    mark(subject, token, &rows[1..], &Transition::Release, at(1)).await;
    store.skip_at(reject_first(subject, MAIL, 2).await, "ann", None, at(2)).await.unwrap();
    reject_first(subject, MAIL, 3).await;
    // It has had 5, which is dead for another handler, and is still owed 6.
    subject.append(&[5, 6].map(of_key)).await;
    let (token, rows) = claim_events(subject, 1, 4).await;
    let Transition::Dead(mut outcome) = dead() else { unreachable!() };
    outcome.progress.insert(MAIL.to_owned(), HandlerState::Done);
    mark(subject, token, &rows, &Transition::Dead(outcome), at(4)).await;
    let mut request = CatchUp::new(MAIL, DateTime::UNIX_EPOCH);
    let before = store.all_deliveries().await.unwrap();
    request.dry_run = true;
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 4);
    assert_eq!(store.all_deliveries().await.unwrap(), before);
    request.dry_run = false;
    let report = store.catch_up(&request, "ann", None).await.unwrap();
    assert_eq!((report.events, report.oldest, report.busy_keys), (4, at(0), vec![]));
    assert_eq!(orders(&claim_queue(subject, MAIL, 5).await.1), [1, 3, 4, 5]);
    assert_eq!(orders(&claim_queue(subject, SMS, 5).await.1), [1, 2, 3, 4]);
}

pub async fn a_catch_up_of_one_event_leaves_only_open_deliveries_out(subject: &impl Subject) {
    handed_over(subject, &[1, 2, 3].map(of_key)).await;
    let store = subject.store();
    let mut request = CatchUp::new(MAIL, DateTime::UNIX_EPOCH);
    // The deliveries of a catch-up name its operator, as skipped ones do.
    store.catch_up(&request, "ann", None).await.unwrap();
    store.replay(reject_first(subject, MAIL, 1).await, "ann", None).await.unwrap();
    let (token, rows) = claim_queue(subject, MAIL, 2).await;
    mark(subject, token, &rows, &Transition::Deleted, at(2)).await;
    let (token, rows) = claim_queue(subject, MAIL, 3).await;
    mark(subject, token, &rows[..1], &Transition::TooLate, at(3)).await;
    mark(subject, token, &rows[1..], &Transition::Release, at(3)).await;
    request.event = Some(OrderPlaced::EVENT_TYPE);
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 2);
    assert_eq!(orders(&claim_queue(subject, MAIL, 4).await.1), [3, 1, 2]);
}

pub async fn a_catch_up_keeps_the_place_of_a_delivery_whose_version_is_declined(subject: &impl Subject) {
    let store = subject.store();
    let [old, new] = [1, 2].map(|version| EventName::new(OrderPlaced::EVENT_TYPE, version));
    let reads = |event: &EventName, handler: &str| (event.clone(), [handler.to_owned()].into());
    // The second build has no program, so the handler is owed version 2 only while that one runs.
    for (program, handlers) in
        [("shop", [reads(&old, MAIL), reads(&new, SMS)].into()), ("", [reads(&old, MAIL)].into())]
    {
        let (publications, proceed, lasts) = (&[], &[], Duration::from_hours(1));
        let relay = &format!("{program}-1");
        let announcement = Announcement {
            relay,
            program,
            handlers: &handlers,
            publications,
            proceed,
            lasts,
            is_new: true,
            now: None,
        };
        store.announce(&announcement).await.unwrap();
    }
    let everything = CatchUp::new(MAIL, DateTime::UNIX_EPOCH);
    store.catch_up(&everything, "ann", None).await.unwrap();
    let mut events = [1, 2, 3].map(of_key);
    (events[1].event_version, events[2].event_version) = (2, 2);
    subject.append(&events).await;
    let request = ClaimRequest { routes: &[old, new], ..request(9, at(0)) };
    let rows = store.claim_ordered(&request, BESIDE).await.unwrap().rows;
    mark(subject, request.token, &rows[..2], &Transition::Dispatched, at(0)).await;
    mark(subject, request.token, &rows[2..], &handing(&[MAIL], Transition::Dispatched), at(0)).await;
    store.catch_up(&everything, "ann", None).await.unwrap();
    let deliveries = store.all_deliveries().await.unwrap();
    let messages: Vec<_> = deliveries.iter().map(|row| row.envelope.message_id).collect();
    assert_eq!(messages, [events[0].message_id, events[2].message_id]);
}
