//! Erasing the events of an aggregate.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    at,
    deliveries::{MAIL, SMS, claim_events, claim_queue, handed_over, of_key, orders, reject_first},
    mark,
};
use crate::subject::Subject;
use outbox_core::{
    OutboxOperator, OutboxStore,
    operate::{Effect, Erase},
    spi::{EffectChange, Transition},
    testing::Inspect,
};

pub async fn an_aggregate_is_erased_everywhere_once_no_relay_has_its_events(subject: &impl Subject) {
    // Both aggregates have the same ordering key.
    let of = |order, customer| of_key(order).with_aggregate("customer", customer);
    let store = subject.store();
    let events = [of(1, "7"), of(2, "7 ")];
    handed_over(subject, &events).await;
    subject.append(&[of(3, "7"), of(4, "7 ")]).await;
    reject_first(subject, MAIL, 1).await;
    assert_eq!(claim_queue(subject, MAIL, 2).await.1, [], "the dead letter blocks its key");
    let call = Effect::started(SMS, 0, at(2).unwrap());
    let read = EffectChange { message_id: events[0].message_id, handler: SMS, from: None, to: None };
    store.change_effect(&EffectChange { to: Some(&call), ..read }).await.unwrap();
    let (token, held) = claim_queue(subject, SMS, 2).await;

    let mut request = Erase::new("customer", "7");
    request.dry_run = true;
    request.now = at(3);
    let counted = store.erase(&request).await.unwrap();
    assert_eq!((counted.events, counted.undelivered, subject.rows().await.len()), (2, 2, 4));
    request.dry_run = false;
    let report = store.erase(&request).await.unwrap();
    assert_eq!((report.events, report.left.len()), (1, 3), "a relay has a delivery of the first event");
    mark(subject, token, &held, &Transition::Release, at(3)).await;
    let report = store.erase(&request).await.unwrap();
    assert_eq!((report.events, report.left), (1, vec![]));

    assert_eq!((subject.rows().await.len(), store.all_deliveries().await.unwrap().len()), (2, 2));
    assert_eq!(store.change_effect(&read).await.unwrap(), None);
    assert_eq!(orders(&claim_queue(subject, MAIL, 4).await.1), [2]);
    assert_eq!(orders(&claim_events(subject, 9, 4).await.1), [4]);
}
