//! Tests that every subscription must pass, with a real broker.

use crate::{broker::Broker, events::OrderNumbered, proxy::Proxy, receiving, running::Running, wait::until};
use outbox_core::{
    Envelope, HandlerError, MessageContext, MessageId, OutboxEvent, Router, State, Status,
    consume::Consumer,
    publish::{Outgoing, Publisher},
    testing::MemoryStore,
};
use std::sync::{Arc, Mutex};

/// The handled events, in the order of their calls.
type Handled = Arc<Mutex<Vec<(String, MessageId, u32)>>>;

async fn record(
    event: OrderNumbered,
    State(handled): State<Handled>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    let order = cx.aggregate_id().unwrap_or_default().to_owned();
    handled.lock().unwrap().push((order, cx.message_id(), event.number));
    Ok(())
}

/// Events with the numbers of a range, spread over four orders.
fn numbered(numbers: std::ops::Range<u32>) -> Vec<Envelope> {
    let event = |number| {
        Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &(number % 4).to_string())
    };
    numbers.map(event).collect()
}

async fn publish<B: Broker>(destination: &str, events: &[Envelope]) {
    receiving::publish(receiving::publication(B::publisher(&B::url()), destination), events).await;
}

fn consumer<B: Broker>(
    url: &str,
    destination: &str,
    (store, handled): (&MemoryStore, &Handled),
) -> Consumer<B::Source, MemoryStore> {
    let router = Router::builder().state(handled.clone()).on("tests.record", record).build().unwrap();
    Consumer::new(B::source(url, destination), store.clone(), router)
}

/// Each event was handled once, and those of an order in their order.
fn assert_handled(handled: &Handled, events: &[Envelope]) {
    let handled = handled.lock().unwrap();
    for order in 0..4 {
        let order = order.to_string();
        let of_order = handled.iter().filter(|(of, ..)| *of == order).map(|(_, id, _)| *id);
        let expected = events.iter().filter(|event| event.aggregate_id.as_ref() == Some(&order));
        assert!(of_order.eq(expected.map(|event| event.message_id)), "order {order}: {handled:?}");
    }
}

/// A consumer that starts again continues where the last one ended.
pub async fn received_events_are_handled_once_and_in_order<B: Broker>(_: &B, destination: &str) {
    let (store, handled, events) = (MemoryStore::default(), Handled::default(), numbered(0..900));
    for (part, end) in events.chunks(300).zip([300, 600, 900]) {
        publish::<B>(destination, part).await;
        let consumer = Running::consume(consumer::<B>(&B::url(), destination, (&store, &handled)));
        until("all are handled", || async {
            store.rows().len() == end && store.rows().iter().all(|row| row.status == Status::Dispatched)
        })
        .await;
        consumer.stop().await;
    }
    assert_handled(&handled, &events);
    let received = store.rows().into_iter().find(|row| row.envelope.message_id == events[0].message_id);
    let received = received.unwrap().envelope;
    assert_eq!(received.occurred_at, events[0].occurred_at);
    assert_eq!(received.ordering_key, events[0].ordering_key);
    assert_eq!(received.payload, events[0].payload);
}

/// The numbers of its messages begin again.
pub async fn a_destination_that_is_created_again_is_received_from_its_beginning<B: Broker>(
    broker: &B,
    destination: &str,
) {
    let (store, handled, events) = (MemoryStore::default(), Handled::default(), numbered(0..80));
    for (part, end) in events.chunks(40).zip([40, 80]) {
        publish::<B>(destination, part).await;
        let consumer = Running::consume(consumer::<B>(&B::url(), destination, (&store, &handled)));
        until("they are handled", || async { handled.lock().unwrap().len() == end }).await;
        consumer.stop().await;
        broker.delete(destination).await;
        broker.create(destination).await;
    }
    assert_handled(&handled, &events);
}

/// Two instances share a subscription. Their connections break, and one of them stops.
pub async fn instances_take_over_from_each_other_without_loss_or_repetition<B: Broker>(
    _: &B,
    destination: &str,
) {
    let (store, handled, events) = (MemoryStore::default(), Handled::default(), numbered(0..600));
    let proxy = Proxy::before(&B::url()).await;
    let start = || Running::consume(consumer::<B>(&proxy.url, destination, (&store, &handled)));
    let (first, second) = (start(), start());
    let are_handled = |count| {
        let handled = &handled;
        until("they are handled", move || async move { handled.lock().unwrap().len() >= count })
    };
    publish::<B>(destination, &events[..200]).await;
    are_handled(200).await;
    proxy.cut();
    publish::<B>(destination, &events[200..400]).await;
    proxy.fix();
    are_handled(400).await;
    first.stop().await;
    publish::<B>(destination, &events[400..]).await;
    are_handled(600).await;
    second.stop().await;
    assert_handled(&handled, &events);
}

/// The message becomes a dead letter, and the next one is handled.
pub async fn a_message_that_is_not_an_event_holds_up_no_other<B: Broker>(_: &B, destination: &str) {
    let (store, handled, events) = (MemoryStore::default(), Handled::default(), numbered(0..1));
    let message = Outgoing::new(destination, OrderNumbered::NAME, "not JSON");
    B::publisher(&B::url()).publish(message).await.unwrap();
    publish::<B>(destination, &events).await;
    let consumer = Running::consume(consumer::<B>(&B::url(), destination, (&store, &handled)));
    until("both are finished", || async {
        let rows = store.rows();
        rows.len() == 2 && rows.iter().all(|row| row.finished_at.is_some())
    })
    .await;
    consumer.stop().await;
    assert_handled(&handled, &events);
    let dead = store.rows().into_iter().find(|row| row.status == Status::Dead).unwrap();
    assert!(dead.envelope.payload.contains("not JSON"), "the dead letter has the bytes");
    let (_, error) = dead.last_error.unwrap();
    assert!(error.contains("no attributes of a CloudEvent") && !error.contains("not JSON"), "{error}");
}

/// It names the missing thing.
pub async fn a_missing_subscription_is_an_error_at_the_start<B: Broker>(_: &B, destination: &str) {
    let (store, handled) = (MemoryStore::default(), Handled::default());
    let missing = format!("{destination}_missing");
    let consumer = consumer::<B>(&B::url(), &missing, (&store, &handled));
    let error = consumer.run(std::future::pending()).await.unwrap_err().to_string();
    assert!(error.contains(&missing) && error.contains("doesn't exist; create it"), "{error}");
}
