//! The check with which an idle relay replaces its polls. It may always report rows, so the cases assert only when it must.
//!
//! Also the rows that aren't due yet, to which a test relay moves its clock.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, When, at,
    deliveries::{MAIL, handing, open_queues, queue},
    mark, request,
};
use crate::{
    events::{OrderPlaced, placed, route},
    subject::Subject,
};
use outbox_core::{
    DueTime, Envelope, EventName, MessageId, OutboxOperator, OutboxStore,
    observe::ClaimedRow,
    spi::{AttemptOutcome, ClaimRequest, LeaseToken, MANY_ROUTES, Transition, delivery::Table},
    testing::Inspect,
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
    assert!(store.may_have_due_rows(&all).at(second).await.unwrap(), "second {second}");
    assert!(store.may_have_due_rows(routes).at(second).await.unwrap(), "second {second}");
    let others = (0..MANY_ROUTES).flat_map(|n| {
        [EventName::stored(format!("other.event-{n}"), 1), queue(&format!("other.handler-{n}"))[0].clone()]
    });
    let many: Vec<_> = others.chain(all).collect();
    assert!(store.may_have_due_rows(&many).at(second).await.unwrap(), "second {second}");
    let request = ClaimRequest { routes, ..request(9) };
    let mut rows = store.claim(&request).at(second).await.unwrap().rows;
    rows.extend(store.claim_ordered(&request, BESIDE).at(second).await.unwrap().rows);
    rows.extend(store.recover(&request, BESIDE).at(second).await.unwrap().rows);
    assert_eq!(rows.len(), 1, "second {second}");
    (request.token, rows)
}

pub async fn the_check_reports_each_row_that_a_poll_finds(subject: &impl Subject) {
    open_queues(subject).await;
    // Rows of events that aren't checked wait before and after the others.
    subject
        .append(
            &["a.unread", "z.unread"]
                .map(|name| Envelope::stored(MessageId::new(), name.into(), 1, "{}".into())),
        )
        .await;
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

pub async fn a_test_finds_the_rows_that_wait_in_the_order_of_their_times(subject: &impl Subject) {
    let store = subject.store();
    let due = [None, at(500), at(1), at(5), at(400)];
    let events = due.map(|due| {
        let mut event = placed(1);
        event.due = due.map(DueTime::At);
        event
    });
    let ids = subject.append(&events).await;
    let claim = ClaimRequest { lease: Duration::from_secs(450), ..request(1) };
    assert_eq!(store.claim(&claim).at(0).await.unwrap().rows.len(), 1);
    store.skip(ids[3], "ann", None).await.unwrap();
    let waiting = async |table, limit| {
        let rows = store.waiting_rows(table, at(1).unwrap_or_default(), limit).await.unwrap();
        rows.iter().map(|row| row.id).collect::<Vec<_>>()
    };
    assert_eq!(waiting(Table::Outbox, 9).await, [ids[4], ids[0], ids[1]]);
    assert_eq!(waiting(Table::Outbox, 1).await, [ids[4]]);
    assert_eq!(waiting(Table::Deliveries, 9).await, []);
}
