//! The deliveries that a mark stores under the relay's lease, for direct calls that have failed or are still running, and
//! the report of a claim.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, LEASE, When, at,
    deliveries::{
        MAIL, SMS, claim_events, claim_queue, handed_over, handing, of_key, open_queues, orders, queue,
        reject_first,
    },
    mark, request,
};
use crate::{events::placed, subject::Subject};
use outbox_core::{
    ErrorClass, OutboxStore, RowId,
    observe::ClaimedRow,
    operate::{HandlerState, Progress},
    spi::{
        AttemptOutcome, ClaimReport, ClaimRequest, FailedAttempt, LeaseToken, Mark, Renewal, Transition,
        delivery::queue_key,
    },
    testing::Inspect,
};
use std::time::Duration;

/// Returns the mark of an event that is handed over to both handlers, of which `MAIL` has been called.
fn letting_go() -> Transition {
    let then = Box::new(Transition::Dispatched);
    handing(&[MAIL, SMS], Transition::Leased { handlers: vec![MAIL.to_owned()], lease: LEASE, then })
}

/// Finds the delivery of an event for `MAIL`, as a relay does.
async fn delivery_of(subject: &impl Subject, events: &[ClaimedRow]) -> RowId {
    let messages: Vec<_> = events.iter().map(|row| row.envelope.message_id).collect();
    let found = subject.store().unfinished_rows(&messages).await.unwrap();
    assert_eq!(found.len(), 2 * events.len());
    found.iter().find(|row| row.message == messages[0] && [row.event.clone()] == queue(MAIL)).unwrap().id
}

/// Claims two events of a key at second 0, and marks both at second 30, while the call for the first is running.
async fn let_go(subject: &impl Subject) -> (LeaseToken, RowId) {
    open_queues(subject).await;
    subject.append(&[of_key(1), of_key(2)]).await;
    let (token, rows) = claim_events(subject, 9, 0).await;
    let transitions = [letting_go(), handing(&[MAIL, SMS], Transition::Dispatched)];
    let mark = |(row, transition): (&ClaimedRow, _)| Mark { id: row.id, token, transition, is_replay: false };
    let marks: Vec<_> = rows.iter().zip(transitions).map(mark).collect();
    assert_eq!(subject.store().mark(&marks).at(30).await.unwrap().marked, 2);
    (token, delivery_of(subject, &rows).await)
}

async fn finish(
    subject: &impl Subject,
    (token, id): (LeaseToken, RowId),
    transition: Transition,
    second: i64,
) -> u64 {
    subject.store().mark(&[Mark { id, token, transition, is_replay: false }]).at(second).await.unwrap().marked
}

pub async fn a_call_that_is_let_go_is_neither_repeated_nor_overtaken(subject: &impl Subject) {
    let (token, id) = let_go(subject).await;
    assert_eq!(orders(&claim_queue(subject, SMS, 31).await.1), [1, 2]);
    assert_eq!(claim_queue(subject, MAIL, 89).await.1, [], "the lease begins with the mark");
    let renewed =
        subject.store().renew(&Renewal { rows: &[(id, token)], lease: LEASE }).at(89).await.unwrap();
    assert_eq!(renewed, <_>::default());
    assert_eq!(claim_queue(subject, MAIL, 148).await.1, []);

    assert_eq!(finish(subject, (token, id), Transition::Deleted, 148).await, 1);
    assert_eq!(orders(&claim_queue(subject, MAIL, 148).await.1), [2]);
    assert_eq!(subject.store().all_deliveries().await.unwrap().len(), 3, "a first attempt leaves no row");
}

pub async fn a_call_that_is_let_go_is_recovered_after_a_crash(subject: &impl Subject) {
    let lease = let_go(subject).await;
    let rows = claim_queue(subject, MAIL, 91).await.1;
    assert_eq!((orders(&rows)[0], rows[0].attempts, rows[0].crashes, rows[0].claims), (1, 2, 1, 3));
    assert_eq!(finish(subject, lease, Transition::Deleted, 92).await, 0);
}

pub async fn a_failed_direct_call_is_the_first_attempt_of_its_delivery(subject: &impl Subject) {
    let lease = let_go(subject).await;
    let failed =
        FailedAttempt { handler: Some(MAIL.into()), class: ErrorClass::Delayed, error: "busy".into() };
    let outcome = AttemptOutcome::new(Progress::new(), vec![failed]);
    assert_eq!(
        finish(subject, lease, Transition::Retry { delay: Duration::from_secs(10), outcome }, 30).await,
        1
    );
    let stored = subject.store().all_deliveries().await.unwrap();
    let errors: Vec<_> = stored.into_iter().filter_map(|row| row.last_error).collect();
    assert_eq!(errors, [(ErrorClass::Delayed, "busy".to_owned())]);
    assert_eq!(claim_queue(subject, MAIL, 39).await.1, []);
    let rows = claim_queue(subject, MAIL, 40).await.1;
    assert_eq!((orders(&rows), rows[0].attempts, rows[0].crashes), (vec![1, 2], 2, 0));
}

pub async fn a_handler_whose_transaction_has_committed_gets_no_delivery(subject: &impl Subject) {
    open_queues(subject).await;
    subject.append(&[of_key(1), of_key(2)]).await;
    let (token, rows) = claim_events(subject, 1, 0).await;
    let progress = Progress::from([MAIL, SMS].map(|id| (id.to_owned(), HandlerState::Done)));
    let done = Transition::Wait { delay: Duration::ZERO, outcome: AttemptOutcome::new(progress, vec![]) };
    mark(subject, token, &rows, &done, at(0)).await;
    let (token, rows) = claim_events(subject, 9, 1).await;
    mark(subject, token, &rows, &letting_go(), at(1)).await;
    delivery_of(subject, &rows[1..]).await;
    assert_eq!(subject.store().all_deliveries().await.unwrap().len(), 2);
}

/// A store needn't report. If it does, the relay relies on each part.
pub async fn a_claim_reports_the_rows_that_it_has_left_and_the_open_deliveries(subject: &impl Subject) {
    let handlers = [MAIL, SMS, "never.called"].map(str::to_owned);
    let claim = async |limit, expected: ClaimReport| {
        let request = ClaimRequest { report_on: Some(&handlers), ..request(limit) };
        let claimed = subject.store().claim_ordered(&request, BESIDE).at(1).await.unwrap();
        assert!(claimed.report.as_ref().is_none_or(|report| *report == expected), "{:?}", claimed.report);
        mark(subject, request.token, &claimed.rows, &Transition::Dispatched, at(1)).await;
        orders(&claimed.rows)
    };
    handed_over(subject, &[of_key(1)]).await;
    reject_first(subject, MAIL, 0).await;
    let key = of_key(1).ordering_key.unwrap();
    let open_queue_keys = [MAIL, SMS].map(|handler| queue_key(handler, &key)).into();

    subject.append(&[of_key(2), of_key(3), placed(4).with_ordering_key("other")]).await;
    let behind = ClaimReport { has_unordered_rows: false, has_ordered_rows: true, open_queue_keys };
    assert_eq!(claim(1, behind.clone()).await, [2]);
    assert_eq!(claim(9, ClaimReport { has_ordered_rows: false, ..behind }).await, [3, 4]);
    subject.append(&[placed(5), placed(6).with_ordering_key("other")]).await;
    assert_eq!(claim(9, ClaimReport { has_unordered_rows: true, ..ClaimReport::default() }).await, [6]);
}
