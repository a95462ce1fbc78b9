//! Queues and retirement.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    at,
    deliveries::{MAIL, SMS, claim_queue, handed_over, of_key, reject_first, tidy},
    mark,
};
use crate::subject::Subject;
use chrono::DateTime;
use outbox_core::{
    OutboxOperator, OutboxStore,
    operate::{CatchUp, OperateError},
    spi::Transition,
    testing::Inspect,
};

pub async fn a_queue_closes_only_when_it_is_empty_and_unused(subject: &impl Subject) {
    handed_over(subject, &[of_key(1)]).await;
    let (token, rows) = claim_queue(subject, MAIL, 1).await;
    let letter = reject_first(subject, SMS, 1).await;
    let before = tidy(subject, 2).await;
    assert_eq!(before.queues.len(), 2);
    mark(subject, token, &rows, &Transition::Deleted, at(3)).await;
    let after = tidy(subject, 4).await;
    assert_eq!(after.queues, [SMS.to_owned()].into(), "a dead letter is open");
    assert_ne!(after.version, before.version);
    assert_eq!(tidy(subject, 5).await.version, after.version);
    subject.store().skip(letter, "ann", None).await.unwrap();
    let last = tidy(subject, 6).await;
    assert!(last.queues.is_empty(), "{last:?}");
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
    assert_eq!(store.control().await.unwrap().subscribed().count(), 0);
}
