//! The check with which an idle relay replaces its polls. It may always report rows, so the cases assert only when it must.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, at,
    deliveries::{MAIL, handing, open_queues, queue},
    mark, request,
};
use crate::{
    events::{OrderPlaced, placed, route},
    subject::Subject,
};
use outbox_core::{
    DueTime, EventName, OutboxStore,
    observe::ClaimedRow,
    spi::{AttemptOutcome, ClaimRequest, LeaseToken, Transition},
};
use std::time::Duration;

/// Polls one table as a relay does, and asserts that it finds a row, which the check of both tables has reported before.
async fn poll(subject: &impl Subject, routes: &[EventName], second: i64) -> (LeaseToken, Vec<ClaimedRow>) {
    let store = subject.store();
    let all = [
        EventName::new("other.event", 1),
        route::<OrderPlaced>(),
        queue("other.handler")[0].clone(),
        queue(MAIL)[0].clone(),
    ];
    assert!(store.may_have_due_rows(&all, at(second)).await.unwrap(), "second {second}");
    assert!(store.may_have_due_rows(routes, at(second)).await.unwrap(), "second {second}");
    let request = ClaimRequest { routes, ..request(9, at(second)) };
    let mut rows = store.claim(&request).await.unwrap().rows;
    rows.extend(store.claim_ordered(&request, BESIDE).await.unwrap().rows);
    rows.extend(store.recover(&request, BESIDE).await.unwrap().rows);
    assert_eq!(rows.len(), 1, "second {second}");
    (request.token, rows)
}

pub async fn the_check_reports_each_row_that_a_poll_finds(subject: &impl Subject) {
    open_queues(subject).await;
    let mut scheduled = placed(3);
    scheduled.due = at(2_000).map(DueTime::At);
    for (start, event) in [(0, placed(1)), (1_000, placed(2).with_ordering_key("key")), (2_000, scheduled)] {
        subject.append(&[event]).await;
        let tables = [
            (start, [route::<OrderPlaced>()], handing(&[MAIL], Transition::Dispatched)),
            (start + 200, queue(MAIL), Transition::Dispatched),
        ];
        for (start, routes, end) in tables {
            // The row is new, released, due for a retry, and left by a crashed relay.
            let (token, rows) = poll(subject, &routes, start).await;
            mark(subject, token, &rows, &Transition::Release, at(start)).await;
            let (token, rows) = poll(subject, &routes, start).await;
            let retry =
                Transition::Retry { delay: Duration::from_secs(5), outcome: AttemptOutcome::default() };
            mark(subject, token, &rows, &retry, at(start)).await;
            poll(subject, &routes, start + 5).await;
            let (token, rows) = poll(subject, &routes, start + 65).await;
            mark(subject, token, &rows, &end, at(start + 65)).await;
        }
    }
}
