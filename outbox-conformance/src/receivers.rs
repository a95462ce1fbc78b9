//! An event of a backfill reaches only the handlers that its header names.
#![allow(missing_docs)] // The names describe the tests.

use crate::{
    events::{OrderPlaced, placed},
    subject::Subject,
};
use chrono::DateTime;
use outbox_core::{
    Envelope, ErrorClass, EventError, HandlerError, MessageContext, OutboxOperator, Relay, RelayConfig,
    Router,
    operate::{CatchUp, HandlerHistory},
    spi::ReceiverIds,
};
use std::sync::{Arc, Mutex};

const INDEX: &str = "search.index";
const LATE: &str = "sales.count";

fn addressed(order: i32, receiver: &str) -> Envelope {
    let mut event = placed(order);
    event.set_receivers(&[receiver].into_iter().collect());
    event
}

/// Runs these handlers and two others until nothing is due, and returns all calls. `rejects` makes [`INDEX`] reject its events.
async fn run(subject: &impl Subject, ids: &[&'static str], rejects: bool) -> Vec<(&'static str, i32)> {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let mut router = Router::builder().discover_only([]);
    for id in ids.iter().copied().chain(["billing.charge", "mail.send"]) {
        let calls = calls.clone();
        router = router.on(id, move |event: OrderPlaced, cx: MessageContext| {
            assert_eq!(
                cx.header(ReceiverIds::HEADER),
                None,
                "events and messages of the handler would inherit it"
            );
            calls.lock().unwrap().push((id, event.order_id));
            std::future::ready(if rejects && id == INDEX {
                Err(HandlerError::terminal("no"))
            } else {
                Ok(())
            })
        });
    }
    let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
    let relay = Relay::new(subject.store().clone(), router.independent("mail.send").build().unwrap())
        .with_config(config);
    while relay.pass().await.unwrap().claimed > 0 {}
    calls.lock().unwrap().clone()
}

pub async fn only_the_receivers_get_an_event_its_replay_and_its_catch_up(subject: &impl Subject) {
    let store = subject.store();
    let id = subject.append(&[addressed(1, INDEX)]).await[0];
    assert_eq!(run(subject, &[INDEX], true).await, [(INDEX, 1)]);
    let shown = store.show(id, false).await.unwrap();
    let histories = HandlerHistory::read(store, &shown).await.unwrap();
    assert_eq!(histories.iter().map(|history| &*history.handler).collect::<Vec<_>>(), [INDEX]);

    let replay = store.replay(id, "ann", None).await.unwrap();
    assert_eq!(run(subject, &[INDEX, LATE], false).await, [(INDEX, 1)]);
    store.process_again(replay, "ann", None).await.unwrap();
    assert_eq!(run(subject, &[INDEX, LATE], false).await, [(INDEX, 1)]);

    for (handler, events) in [(LATE, 0), ("mail.send", 0), (INDEX, 2)] {
        let mut request = CatchUp::new(handler, DateTime::UNIX_EPOCH);
        request.dry_run = true;
        assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, events, "{handler}");
    }
}

pub async fn an_event_for_others_is_not_a_newer_one_in_a_catch_up(subject: &impl Subject) {
    subject.append(&[placed(1).with_ordering_key("a key")]).await;
    run(subject, &[INDEX], false).await;
    run(subject, &[INDEX, LATE], false).await;
    subject.append(&[addressed(2, INDEX).with_ordering_key("a key")]).await;
    assert_eq!(run(subject, &[INDEX, LATE], false).await, [(INDEX, 2)]);

    let mut request = CatchUp::new(LATE, DateTime::UNIX_EPOCH);
    request.dry_run = true;
    let report = subject.store().catch_up(&request, "ann", None).await.unwrap();
    assert_eq!((report.events, report.newer_keys), (1, vec![]));
}

pub async fn an_event_for_an_unknown_receiver_fails_visibly(subject: &impl Subject) {
    let event = addressed(1, "search.indx");
    subject.append(std::slice::from_ref(&event)).await;
    assert_eq!(run(subject, &[INDEX], false).await, []);
    assert_eq!(subject.row(&event).await.last_error.unwrap().0, ErrorClass::Unroutable);

    let by_hand = placed(2).with_header(ReceiverIds::HEADER, INDEX);
    assert!(matches!(by_hand.check(), Err(EventError::ReservedHeader { .. })));
}
