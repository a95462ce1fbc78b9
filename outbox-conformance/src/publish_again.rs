//! Publishing delivered events again.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, When, at, claim,
    deliveries::{claim_queue, orders},
    mark, request,
};
use crate::{
    events::{OrderPlaced, placed, route},
    subject::Subject,
};
use outbox_core::{
    Envelope, ErrorClass, OutboxOperator, OutboxStore, Status,
    observe::ClaimedRow,
    operate::{HandlerSets, OperateError, Progress, PublishAgain},
    spi::{Announcement, AttemptOutcome, FailedAttempt, Transition},
    testing::Inspect,
};
use std::time::Duration;

async fn announce(subject: &impl Subject) {
    let ids = ["broker.orders", "mail.confirm"].map(str::to_owned);
    let handlers: HandlerSets = [(route::<OrderPlaced>(), ids.into())].into();
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay: "one",
        handlers: &handlers,
        publications: &["broker.orders"],
        proceed: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    subject.store().announce(&announcement).at(0).await.unwrap();
}

fn again() -> PublishAgain<'static> {
    PublishAgain { limit: 10, ..PublishAgain::new("broker.orders", at(0).unwrap()) }
}

/// Claims the due ordered rows, marks the first with `transition` and returns it, and releases the others.
async fn finish_first(subject: &impl Subject, transition: &Transition, second: i64) -> ClaimedRow {
    let request = request(9);
    let mut rows = subject.store().claim_ordered(&request, BESIDE).at(second).await.unwrap().rows;
    mark(subject, request.token, &rows[1..], &Transition::Release, at(second)).await;
    mark(subject, request.token, &rows[..1], transition, at(second)).await;
    rows.remove(0)
}

pub async fn delivered_events_are_published_again_in_the_order_of_their_key(subject: &impl Subject) {
    announce(subject).await;
    let of_key = |order| placed(order).with_ordering_key("a key");
    let rows = subject.append(&[1, 2, 3].map(of_key)).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
    let dead = Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]));
    finish_first(subject, &Transition::Dispatched, 1).await;
    finish_first(subject, &dead, 2).await;
    subject.store().replay(rows[1], "ann", None).await.unwrap();
    for second in [3, 4] {
        finish_first(subject, &Transition::Dispatched, second).await;
    }
    subject.append(&[of_key(4)]).await;
    let before = subject.row_by_id(rows[1]).await;
    assert_eq!(subject.store().publish_again(&again(), "ann", Some("topic lost")).at(5).await.unwrap(), 3);
    let (_, claimed) = claim_queue(subject, "broker.orders", 5).await;
    assert_eq!(orders(&claimed), [1, 2, 3], "also the event that a replay has delivered");
    assert_eq!(
        (claimed[1].envelope.message_id, claimed[1].claims),
        (before.envelope.message_id, before.claims + 2),
        "its fencing token follows that of the replay"
    );
    let shown = subject.store().show(claimed[1].id, false).await.unwrap().row;
    assert_eq!(
        (shown.operated_by.as_deref(), shown.operator_reason.as_deref()),
        (Some("ann"), Some("topic lost"))
    );
    assert_eq!(subject.row_by_id(rows[1]).await, before);
}

pub async fn delivered_events_can_be_published_again_in_parts(subject: &impl Subject) {
    announce(subject).await;
    subject.append(&[placed(1), placed(2)]).await;
    let deliver_one = async |second| {
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &Transition::Dispatched, at(second)).await;
    };
    for second in [1, 2] {
        deliver_one(second).await;
    }
    for second in [1, 2] {
        let part = PublishAgain { since: at(second).unwrap(), until: at(second), ..again() };
        assert_eq!(
            subject.store().publish_again(&part, "ann", None).at(10 + second).await.unwrap(),
            1,
            "{part:?}"
        );
    }
}

pub async fn only_delivered_events_of_a_publication_are_published_again(subject: &impl Subject) {
    let other = Envelope::stored(outbox_core::MessageId::new(), "notes.note-taken".into(), 1, "{}".into());
    let rows = subject.append(&[placed(1), placed(2), placed(3), other]).await;
    let request = request(2);
    let claimed = subject.store().claim(&request).at(10).await.unwrap().rows;
    mark(subject, request.token, &claimed, &Transition::Dispatched, at(10)).await;
    let publish =
        async |request: PublishAgain<'_>| subject.store().publish_again(&request, "ann", None).at(20).await;
    let unknown = publish(again()).await;
    assert!(matches!(unknown, Err(OperateError::Publication { .. })), "{unknown:?}");
    announce(subject).await;
    let handler = publish(PublishAgain { publication: "mail.confirm", ..again() }).await;
    assert!(matches!(handler, Err(OperateError::Publication { .. })), "a handler would repeat its effect");
    let other = publish(PublishAgain { event: Some("notes.note-taken"), ..again() }).await;
    assert!(matches!(other, Err(OperateError::Publication { .. })), "the publication doesn't send it");
    let many = publish(PublishAgain { limit: 1, ..again() }).await;
    assert!(matches!(many, Err(OperateError::TooMany { limit: 1 })), "{many:?}");
    for (request, count) in [
        (PublishAgain { dry_run: true, ..again() }, 2),
        (PublishAgain { event: Some("orders.order-placed"), dry_run: true, ..again() }, 2),
        (PublishAgain { since: at(11).unwrap(), ..again() }, 0),
        (PublishAgain { until: Some(chrono::DateTime::UNIX_EPOCH), ..again() }, 0),
    ] {
        assert_eq!(publish(request).await.unwrap(), count, "{request:?}");
        assert_eq!(subject.row_by_id(rows[0]).await.status, Status::Dispatched);
    }
    for _ in 0..2 {
        assert_eq!(publish(again()).await.unwrap(), 2);
        assert_eq!(
            subject.store().all_deliveries().await.unwrap().len(),
            2,
            "those that wait aren't doubled"
        );
    }
}
