//! Hand-overs, and the rows of the table of deliveries.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, LEASE, When, at, mark, repeating, request};
use crate::{
    events::{OrderPlaced, placed},
    subject::Subject,
};
use outbox_core::{
    Envelope, ErrorClass, EventName, OutboxEvent, OutboxOperator, OutboxStore, RowId, Status,
    observe::ClaimedRow,
    operate::{
        BlockCause, EffectState, EventSignals, HandlerSignals, ListFilter, ListRequest, OperateError,
        Progress, Purge, PurgeReport, PurgeTarget, StateFilter,
    },
    spi::{
        AttemptOutcome, ClaimRequest, Control, EffectChange, FailedAttempt, LeaseToken, RegistryUpdate,
        Renewal, Transition,
        delivery::{queue_key, queue_name},
    },
    testing::Inspect,
};
use std::{assert_matches, collections::BTreeSet, time::Duration};

pub(super) const MAIL: &str = "mail.confirm";
pub(super) const SMS: &str = "sms.send";

/// Returns a very long ordering key, to exercise the length limit.
fn key() -> String {
    "k:".repeat(150)
}

pub(super) fn of_key(order: i32) -> Envelope {
    placed(order).with_ordering_key(&key())
}

pub(super) fn orders(rows: &[ClaimedRow]) -> Vec<i32> {
    rows.iter().map(|row| OrderPlaced::decode(1, &row.envelope.payload).unwrap().order_id).collect()
}

pub(super) fn dead() -> Transition {
    let failed =
        FailedAttempt { handler: Some(MAIL.into()), class: ErrorClass::Terminal, error: "no".into() };
    Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]))
}

pub(super) fn handing(handlers: &[&str], then: Transition) -> Transition {
    Transition::HandOver {
        handlers: handlers.iter().map(|id| (*id).to_owned()).collect(),
        then: Box::new(then),
    }
}

/// Makes the store accept deliveries for the handlers `MAIL` and `SMS`. For this, it calls `catch_up` for each handler
/// with a start time that matches no events.
pub(super) async fn open_queues(subject: &impl Subject) {
    for handler in [MAIL, SMS] {
        super::run_program(subject.store(), handler, handler).await;
        let request = repeating(handler, at(1_000_000).unwrap());
        subject.store().catch_up(&request, "ann", None).await.unwrap();
    }
}

pub(super) async fn claim_events(
    subject: &impl Subject,
    limit: u32,
    second: i64,
) -> (LeaseToken, Vec<ClaimedRow>) {
    let request = request(limit);
    (request.token, subject.store().claim_ordered(&request, BESIDE).at(second).await.unwrap().rows)
}

/// Stores ordered events, and marks them as dispatched while queuing a copy (a delivery) of each event for the handlers
/// `MAIL` and `SMS`. Returns the ids of the original events.
pub(super) async fn handed_over(subject: &impl Subject, events: &[Envelope]) -> Vec<RowId> {
    open_queues(subject).await;
    let ids = subject.append(events).await;
    let (token, rows) = claim_events(subject, 99, 0).await;
    let report = mark(subject, token, &rows, &handing(&[MAIL, SMS], Transition::Dispatched), at(0)).await;
    assert_eq!((report.marked, report.lost), (events.len() as u64, 0));
    ids
}

pub(super) fn queue(handler: &str) -> [EventName; 1] {
    [EventName::stored(queue_name(handler, OrderPlaced::EVENT_TYPE), 1)]
}

/// Claims the copies of ordered events (deliveries) that are queued for `handler`, at `second` on the test clock.
pub(super) async fn claim_queue(
    subject: &impl Subject,
    handler: &str,
    second: i64,
) -> (LeaseToken, Vec<ClaimedRow>) {
    let request = ClaimRequest { routes: &queue(handler), ..request(99) };
    (request.token, subject.store().claim_ordered(&request, BESIDE).at(second).await.unwrap().rows)
}

/// Turns the first event copy (delivery) that is queued for `handler` into a dead letter, and returns its id.
pub(super) async fn reject_first(subject: &impl Subject, handler: &str, second: i64) -> RowId {
    let (token, rows) = claim_queue(subject, handler, second).await;
    mark(subject, token, &rows[..1], &dead(), at(second)).await;
    mark(subject, token, &rows[1..], &Transition::Release, at(second)).await;
    rows[0].id
}

/// Purges the rows of `target` that finished before `second` on the test clock.
pub(super) async fn purge(subject: &impl Subject, target: PurgeTarget, second: i64) -> PurgeReport {
    subject.store().purge(&Purge { target, older_than: Duration::ZERO, limit: 99 }).at(second).await.unwrap()
}

pub async fn deliveries_of_a_purged_event_hide_no_new_event_with_its_id(subject: &impl Subject) {
    let store = subject.store();
    let old = of_key(1);
    handed_over(subject, std::slice::from_ref(&old)).await;
    // One delivery is a resolved dead letter, and the other one still waits, after an unfinished call.
    store.replay(reject_first(subject, MAIL, 1).await, "ann", None).await.unwrap();
    let (token, rows) = claim_queue(subject, MAIL, 2).await;
    mark(subject, token, &rows, &Transition::Deleted, at(2)).await;
    let call = crate::effects::step(SMS, Some(Duration::from_mins(5)), None);
    let change = EffectChange { message_id: old.message_id, handler: SMS, from: None, to: Some(&call) };
    store.change_effect(&change).await.unwrap();
    assert_eq!(purge(subject, PurgeTarget::Dispatched, 3).await.rows, 2, "the event, and the replay");
    let mut new = of_key(2);
    new.message_id = old.message_id;
    new.occurred_at = old.occurred_at + Duration::from_secs(1);
    subject.append(&[new]).await;
    let (token, rows) = claim_events(subject, 9, 4).await;
    mark(subject, token, &rows, &handing(&[MAIL, SMS], Transition::Dispatched), at(4)).await;
    let mail = claim_queue(subject, MAIL, 5).await.1;
    let sms = claim_queue(subject, SMS, 5).await.1;
    assert_eq!((orders(&mail), orders(&sms)), (vec![2], vec![1, 2]));
    assert_eq!(mail[0].envelope.message_id, old.message_id);
    let [copy] = store.show(sms[0].id, false).await.unwrap().effects.try_into().unwrap();
    assert_eq!(
        (copy.label(), copy.started_at),
        ("uncertain", call.started_at),
        "the provider knows only the old id"
    );
    let read = EffectChange { message_id: sms[0].envelope.message_id, handler: MAIL, from: None, to: None };
    let state = store.change_effect(&read).await.unwrap().unwrap().state;
    assert_eq!(state, EffectState::Uncertain, "a call without a record needs consent under the other id");
}

pub async fn a_hand_over_is_part_of_the_mark_and_needs_the_lease(subject: &impl Subject) {
    open_queues(subject).await;
    let event = of_key(1);
    subject.append(std::slice::from_ref(&event)).await;
    let (lost, _) = claim_events(subject, 9, 0).await;
    let (token, rows) = claim_events(subject, 9, 61).await;
    let deliveries = async || subject.store().all_deliveries().await.unwrap();
    let report = mark(subject, lost, &rows, &handing(&[MAIL], Transition::Dispatched), at(61)).await;
    assert_eq!((report.lost, deliveries().await), (1, vec![]));
    let report = mark(subject, token, &rows, &handing(&["no.queue"], Transition::Dispatched), at(61)).await;
    assert_eq!(
        (report.lost, subject.row(&event).await.status),
        (1, Status::Pending),
        "no relay would look for it"
    );
    let retry = Transition::Retry { delay: Duration::ZERO, outcome: AttemptOutcome::default() };
    for (second, then) in [(62, retry), (63, Transition::Deleted)] {
        let (token, rows) = claim_events(subject, 9, second).await;
        assert_eq!(mark(subject, token, &rows, &handing(&[MAIL], then), at(second)).await.marked, 1);
        assert_eq!(deliveries().await.len(), 1, "the second one finds the first");
    }
    let delivery = deliveries().await.remove(0);
    assert_eq!(
        (delivery.envelope.message_id, &delivery.envelope.payload),
        (event.message_id, &event.payload)
    );
    assert_eq!((delivery.id.is_delivery(), delivery.claims, subject.rows().await), (true, 3, vec![]));
    let keys = [MAIL, SMS].map(|handler| queue_key(handler, event.ordering_key.as_ref().unwrap()));
    let open = subject.store().open_queue_keys(&keys.clone().into()).await.unwrap();
    assert_eq!(open, [keys[0].clone()].into());
}

pub async fn rows_behind_a_lost_mark_are_released(subject: &impl Subject) {
    // Stores can use different code paths for small and large batches of marks.
    for (round, count) in [(0, 3), (1, 30)] {
        let events: Vec<_> = (1..=count).map(of_key).chain([placed(0).with_ordering_key("other")]).collect();
        let ids = subject.append(&events).await;
        let (token, rows) = claim_events(subject, 99, round * 100).await;
        subject.store().release(ids[1]).at(round * 100 + 61).await.unwrap();
        let report = mark(subject, token, &rows, &Transition::Dispatched, at(round * 100 + 62)).await;
        assert_eq!((report.marked, report.lost), (2, ids.len() as u64 - 2));
        let (token, rows) = claim_events(subject, 99, round * 100 + 63).await;
        assert_eq!(orders(&rows), (2..=count).collect::<Vec<_>>());
        mark(subject, token, &rows, &Transition::Dispatched, at(round * 100 + 64)).await;
    }
}

pub async fn each_handler_has_its_own_order_and_dead_letters(subject: &impl Subject) {
    handed_over(subject, &[1, 2, 3].map(of_key)).await;
    let store = subject.store();
    let mail = reject_first(subject, MAIL, 1).await;
    let sms = reject_first(subject, SMS, 1).await;
    assert_eq!(claim_queue(subject, MAIL, 2).await.1, []);
    let blocked = store.blocked_keys(9).at(2).await.unwrap();
    let mut heads: Vec<_> =
        blocked.iter().map(|key| (key.head, key.cause, key.followers, key.event.clone())).collect();
    heads.sort_by_key(|(head, ..)| *head != mail);
    assert_eq!(heads, [mail, sms].map(|head| (head, BlockCause::Dead, 2, OrderPlaced::NAME)));
    assert_eq!(blocked[0].key, of_key(1).ordering_key.unwrap());
    let signals = store.signals().at(2).await.unwrap();
    assert_eq!((signals.total(EventSignals::dead_letters), signals.total(EventSignals::unfinished)), (2, 4));
    assert_eq!(signals.handlers.iter().map(HandlerSignals::dead_letters).collect::<Vec<_>>(), [1, 1]);
    assert_matches!(store.process_again(mail, "ann", None).await, Err(OperateError::State { .. }));

    let replay = store.replay(mail, "ann", None).await.unwrap();
    let shown = store.show(mail, false).await.unwrap();
    assert_eq!(
        (shown.replay_chain, shown.row.replayed_as, shown.attempts.len()),
        (vec![mail, replay], Some(replay), 1)
    );
    let (token, rows) = claim_queue(subject, MAIL, 3).await;
    mark(subject, token, &rows, &Transition::Deleted, at(3)).await;
    assert_eq!((orders(&rows), orders(&claim_queue(subject, MAIL, 4).await.1)), (vec![1], vec![2, 3]));
    assert_eq!(claim_queue(subject, SMS, 4).await.1, [], "the replay resolves no letter of another handler");
    store.skip(sms, "ann", None).at(5).await.unwrap();
    assert_eq!(orders(&claim_queue(subject, SMS, 6).await.1), [2, 3]);
    let refused = store.skip(sms, "ann", None).at(7).await;
    assert_matches!(refused, Err(OperateError::State { id, .. }) if id == sms);
    let purge = Purge { target: PurgeTarget::Resolved, older_than: Duration::ZERO, limit: 9 };
    assert_eq!(store.purge(&purge).at(9).await.unwrap().rows, 2);
}

pub async fn operators_see_and_page_through_both_tables(subject: &impl Subject) {
    let events = handed_over(subject, &[of_key(1), of_key(2), placed(3).with_ordering_key("other")]).await;
    let listed = async |filter: &ListFilter, newest_first, limit| {
        let mut all = Vec::new();
        let mut request = ListRequest { newest_first, limit, ..ListRequest::new(filter) };
        loop {
            let page = subject.store().list(&request).await.unwrap();
            all.extend(page.rows);
            request.after = page.next;
            if page.next.is_none() {
                return all;
            }
        }
    };
    let mut filter = ListFilter::default();
    let mut all = listed(&filter, false, 99).await;
    assert_eq!(all[..3].iter().map(|row| row.id).collect::<Vec<_>>(), events);
    assert!(
        all.len() == 9
            && all[3..]
                .iter()
                .all(|row| row.id.is_delivery() && row.event_name() == "orders.order-placed.v1")
    );
    for limit in [2, 3] {
        assert_eq!(listed(&filter, false, limit).await, all);
    }
    all.reverse();
    assert_eq!(listed(&filter, true, 2).await, all);
    filter.ordering_key = of_key(1).ordering_key;
    filter.event_type = Some("orders.order-placed".into());
    assert_eq!(listed(&filter, false, 99).await.len(), 6);
    filter.handler = Some(SMS.into());
    filter.state = StateFilter::Live;
    let handlers: Vec<_> =
        listed(&filter, false, 99).await.into_iter().map(|row| row.handler.unwrap()).collect();
    assert_eq!(handlers, [SMS, SMS]);
    let missing = subject.store().show(RowId(-9_999_999), false).await;
    assert_matches!(missing, Err(OperateError::NotFound(RowId(-9_999_999))));
}

pub async fn a_delivery_of_a_crashed_relay_is_recovered(subject: &impl Subject) {
    open_queues(subject).await;
    subject.append(&[placed(1)]).await;
    let (token, rows) = super::claim(subject, 9, at(0)).await;
    mark(subject, token, &rows, &handing(&[MAIL], Transition::Dispatched), at(0)).await;
    let store = subject.store();
    let routes = queue(MAIL);
    let request = || ClaimRequest { routes: &routes, ..request(9) };
    let first = request();
    let lease = [(store.claim(&first).at(1).await.unwrap().rows[0].id, first.token)];
    let renew =
        async |second| store.renew(&Renewal { rows: &lease, lease: LEASE }).at(second).await.unwrap().lost;
    assert_eq!(renew(30).await, []);
    assert_eq!(store.recover(&request(), BESIDE).at(70).await.unwrap().rows, []);
    let recovered = store.recover(&request(), BESIDE).at(91).await.unwrap().rows;
    assert_eq!((recovered[0].id, recovered[0].crashes), (lease[0].0, 1));
    assert_eq!(renew(92).await, lease);
    assert_eq!(store.unfinished_events().await.unwrap(), BTreeSet::from(routes.clone()));
}

pub async fn a_dead_delivery_that_may_proceed_blocks_nothing(subject: &impl Subject) {
    handed_over(subject, &[1, 2].map(of_key)).await;
    reject_first(subject, MAIL, 1).await;
    let request = ClaimRequest { routes: &queue(MAIL), proceed: &["orders.order-placed"], ..request(9) };
    assert_eq!(orders(&subject.store().claim_ordered(&request, BESIDE).at(2).await.unwrap().rows), [2]);
}

/// Triggers the store's cleanup of unused per-handler queues and expired entries, through an empty update of the
/// handler registry. Returns the result of the store's `control` method afterwards.
pub(super) async fn tidy(subject: &impl Subject, second: i64) -> Control {
    subject.store().update_registry(&RegistryUpdate { change: &|_| {} }).at(second).await.unwrap();
    subject.store().control().at(second).await.unwrap()
}
