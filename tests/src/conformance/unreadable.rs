//! The order of messages that arrive before their reader is deployed.

use crate::{
    broker::Broker,
    receiving::{Service, numbered, publication, publish},
    running::Running,
    wait::until,
};
use outbox_core::{
    Envelope, OutboxOperator, RowId,
    consume::{FormatError, InboundStore, Source},
    operate::{ListFilter, ListRequest, StateFilter},
    testing::MemoryBroker,
};
use std::ops::Range;

fn events(numbers: Range<u32>) -> Vec<Envelope> {
    numbers.map(numbered).collect()
}

/// Starts a build that can't read the events with these numbers.
fn start(
    service: &Service<impl InboundStore + Clone>,
    source: impl Source,
    unreadable: Range<u32>,
) -> Running {
    let unreadable = events(unreadable);
    Running::consume(service.consumer(source).max_unfinished(5).read_with(move |message| {
        let event = message.event()?;
        if unreadable.iter().any(|own| own.payload == event.payload) {
            Err(FormatError::new("not yet"))
        } else {
            Ok(Some(event))
        }
    }))
}

async fn rows(store: &impl OutboxOperator, state: StateFilter, event: Option<&str>) -> Vec<RowId> {
    let mut filter = ListFilter::default();
    (filter.state, filter.event_type) = (state, event.map(str::to_owned));
    store.list(&ListRequest::new(&filter)).await.unwrap().rows.iter().map(|row| row.id).collect()
}

/// Waits until so many events are handled and so many are dead letters, and returns the latter.
async fn settled(
    service: &Service<impl InboundStore + Clone + OutboxOperator>,
    handled: usize,
    dead: usize,
) -> Vec<RowId> {
    let letters = async || rows(&service.store, StateFilter::Replayable, None).await;
    let is_settled = async || service.numbers().len() == handled && letters().await.len() == dead;
    until(&format!("{handled} are handled and {dead} dead"), is_settled).await;
    letters().await
}

/// A readable message of their key passes them, although they exceed `max_unfinished`. Half of them are in structured mode.
pub async fn unreadable_messages_of_a_key_are_replayed_in_order<B: Broker>(_: &B, destination: &str) {
    let service = Service::default();
    let binary = || publication(B::publisher(&B::url()), destination);
    publish(binary(), &events(0..20)).await;
    publish(binary().structured(), &events(20..41)).await;
    let old = start(&service, B::source(&B::url(), destination), 0..40);
    let dead = settled(&service, 1, 1).await;
    old.stop().await;
    let new = service.start(B::source(&B::url(), destination));
    service.store.replay(dead[0], "ann", None).await.unwrap();
    settled(&service, 41, 0).await;
    new.stop().await;
    assert_eq!(service.numbers(), [40].into_iter().chain(0..40).collect::<Vec<_>>());
}

/// Another consumer passes the first messages on, and their own consumer gets the later ones first.
pub async fn two_consumers_keep_the_order(store: impl InboundStore + Clone + OutboxOperator) {
    let (service, broker) = (Service::on(store), MemoryBroker::default());
    let own = |unreadable| start(&service, broker.subscribe("own", "orders"), unreadable);
    let send = async |numbers, readable| {
        publish(publication(broker.clone(), "orders"), &[events(numbers), vec![numbered(readable)]].concat())
            .await;
    };
    let pass_on = async |dead| {
        service.store.replay(dead, "ann", None).await.unwrap();
        let waiting =
            async || rows(&service.store, StateFilter::Live, Some("outbox.unreadable-message")).await;
        until("they are passed on", async || waiting().await.is_empty()).await;
    };
    send(0..3, 98).await;
    let old = own(0..7);
    let dead = settled(&service, 1, 1).await;
    old.stop().await;
    let other = service.start(broker.subscribe("other", "refunds"));
    pass_on(dead[0]).await;
    other.stop().await;

    send(3..7, 99).await;
    let old = own(0..7);
    let dead = settled(&service, 2, 2).await;
    old.stop().await;
    // The last message stays unreadable, and holds up no earlier one.
    let new = own(6..7);
    pass_on(dead[1]).await;
    service.store.replay(dead[0], "ann", None).await.unwrap();
    settled(&service, 8, 1).await;
    new.stop().await;
    assert_eq!(service.numbers(), [98, 99, 0, 1, 2, 3, 4, 5]);
}
