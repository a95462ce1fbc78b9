//! Received events.

use super::{When, at, claim, mark};
use crate::{
    events::{placed, placed_many},
    subject::Subject,
};
use outbox_core::{
    Envelope, MessageId, OutboxStore,
    consume::{InboundStore, Position, PositionChange, Positions, Received},
    operate::{Purge, PurgeTarget},
    spi::Transition,
};
use std::time::Duration;

/// Checks that received events are deduplicated by id, even when they are stored concurrently.
pub async fn a_received_event_is_stored_once(subject: &impl Subject) {
    let store = subject.store();
    let none = PositionChange::default();
    let events: Vec<_> = (1..=3).map(|order| placed(order).with_ordering_key("key")).collect();
    let copies = [events[0].clone(), events[1].clone(), events[0].clone()];
    assert_eq!(store.store_received("mail", &copies, &none).await.unwrap(), Some(2));
    // Another subscription, or another instance of this one.
    assert_eq!(store.store_received("other", &events, &none).await.unwrap(), Some(1));
    let rows = subject.rows().await;
    let content = |event: &Envelope| (event.message_id, event.ordering_key.clone(), event.payload.clone());
    assert!(rows.iter().map(|row| content(&row.envelope)).eq(events.iter().map(content)), "{rows:?}");

    let concurrent = placed_many(50);
    let (first, second) = tokio::join!(
        store.store_received("mail", &concurrent, &none),
        store.store_received("mail", &concurrent, &none)
    );
    assert_eq!(first.unwrap().unwrap() + second.unwrap().unwrap(), 50);
}

/// Returns a change that moves a consumer's stored offset in the broker partition `orders/0` from `from` to `to`.
fn moved(from: Option<u64>, to: u64) -> PositionChange {
    let position = |offset| ("orders/0".to_owned(), offset);
    PositionChange { from: from.map(position).into_iter().collect(), to: Positions::from([position(to)]) }
}

/// Checks that a consumer's broker offsets and received events are stored atomically: a failed transaction changes
/// neither.
pub async fn positions_are_stored_with_the_events(subject: &impl Subject) {
    let store = subject.store();
    let positions = Positions::from([("orders/0".to_owned(), 7), ("orders/1".to_owned(), u64::MAX / 2)]);
    let first = PositionChange { from: Positions::new(), to: positions.clone() };
    store.store_received("mail", &[placed(1)], &first).await.unwrap();
    let later = moved(Some(7), 9);
    store.store_received("mail", &[], &later).await.unwrap();
    store.store_received("mail-2", &[], &moved(None, 1)).await.unwrap();
    let expected = positions.into_iter().chain(later.to).collect::<Positions>();
    assert_eq!(store.positions("mail").await.unwrap(), expected);
    let mut names = store.position_names().await.unwrap();
    names.sort_unstable();
    assert_eq!(names, ["mail-2/orders/0", "mail/orders/0", "mail/orders/1"]);
    assert_eq!(store.positions("none").await.unwrap(), Positions::new());

    let mut invalid = placed(2);
    invalid.correlation_id = Some("x".repeat(1_000));
    assert!(store.store_received("mail", &[placed(3), invalid], &moved(Some(9), 10)).await.is_err());
    assert_eq!(store.positions("mail").await.unwrap(), expected, "both or neither");
    assert_eq!(subject.rows().await.len(), 1);
}

/// Checks that when two consumer instances receive the same messages, only the instance that advances the stored broker
/// offset stores them. The test uses distinct message ids, so that deduplication by id can't hide a failure.
pub async fn a_message_belongs_to_the_instance_that_moves_the_position(subject: &impl Subject) {
    let store = subject.store();
    for (from, to) in [(None, 5), (Some(5), 9)] {
        let change = moved(from, to);
        let events = [[placed(1)], [placed(1)]];
        let (first, second) = tokio::join!(
            store.store_received("mail", &events[0], &change),
            store.store_received("mail", &events[1], &change)
        );
        let mut stored = [first.unwrap(), second.unwrap()];
        stored.sort_unstable();
        assert_eq!(stored, [None, Some(1)], "from {from:?}");
    }
    // An instance that was suspended while it had messages.
    assert_eq!(store.store_received("mail", &[placed(1)], &moved(Some(5), 7)).await.unwrap(), None);
    assert_eq!(store.positions("mail").await.unwrap(), moved(None, 9).to);
    assert_eq!(subject.rows().await.len(), 2);
}

/// Checks that the count of unfinished rows includes claimed rows, and stops at the limit.
pub async fn unfinished_rows_are_counted_up_to_a_limit(subject: &impl Subject) {
    subject.append(&placed_many(5)).await;
    let (token, rows) = claim(subject, 2, at(0)).await;
    mark(subject, token, &rows[..1], &Transition::Dispatched, at(0)).await;
    assert_eq!(subject.store().unfinished(100).await.unwrap(), 4);
    assert_eq!(subject.store().unfinished(3).await.unwrap(), 3);
}

/// Checks that a received CloudEvent is identified by its source and its id together.
pub async fn the_same_id_from_another_source_is_another_event(subject: &impl Subject) {
    let store = subject.store();
    let none = PositionChange::default();
    let event = placed(1);
    let [a, b, c] = ["/a", "/b", "/c"].map(|source| event.clone().with_header("ce_source", source));
    assert_eq!(
        store.store_received("mail", &[a.clone(), b.clone(), b.clone()], &none).await.unwrap(),
        Some(2)
    );
    assert_eq!(store.store_received("mail", &[c, b, a, event.clone()], &none).await.unwrap(), Some(1));
    assert_eq!(subject.row(&event).await.envelope.headers["ce_source"], "/a", "the first one keeps the id");
}

async fn store(subject: &impl Subject, events: &[Envelope]) -> u64 {
    subject.store().store_received("mail", events, &PositionChange::default()).await.unwrap().unwrap()
}

/// Dispatches the only unfinished row of `orders.order-placed`, and purges it.
async fn purge_placed(subject: &impl Subject) {
    let (token, rows) = claim(subject, 1, at(0)).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(0)).await;
    let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 9 };
    assert_eq!(subject.store().purge(&purge).at(9).await.unwrap().rows, 1);
}

fn named(event: &Envelope, name: &'static str) -> Envelope {
    let mut event = event.clone();
    event.event_type = name.into();
    event
}

/// Checks that events with one id are different events if they have different names, but not if only their versions differ.
pub async fn the_same_id_with_another_name_is_another_event(subject: &impl Subject) {
    for first in [placed(1), placed(2).with_header("ce_source", "/a")] {
        let [paid, shipped] = ["orders.order-paid", "orders.order-shipped"].map(|name| named(&first, name));
        let mut newer = paid.clone();
        newer.event_version += 1;
        assert_eq!(store(subject, &[first.clone(), paid.clone(), paid.clone()]).await, 2);
        assert_eq!(store(subject, &[shipped.clone(), newer, first.clone()]).await, 1);
        assert_eq!(subject.row(&first).await.envelope.event_type, first.event_type, "the first keeps the id");
        purge_placed(subject).await;
        assert_eq!(store(subject, &[paid, shipped]).await, 0, "the others are still known");
    }
}

/// Checks that records tell names apart too, and that no event gets the message id of a deleted one.
pub async fn records_tell_events_with_one_id_apart(subject: &impl Subject) {
    subject.store().keep_records();
    for first in [placed(1), placed(2).with_header("ce_source", "/a")] {
        let paid = named(&first, "orders.order-paid");
        assert_eq!(store(subject, std::slice::from_ref(&first)).await, 1);
        purge_placed(subject).await;
        assert_eq!(store(subject, &[first.clone(), paid.clone(), paid.clone()]).await, 1);
        assert_eq!(store(subject, &[paid, first.clone()]).await, 0);
        assert_eq!(subject.store().find(first.message_id).await.unwrap(), None);
    }
}

/// Returns a row of a snapshot, as Debezium's `CloudEventsConverter` sends it to Kafka.
fn snapshot_row(key: Option<&str>, name: &str, offset: u64) -> Envelope {
    let body = format!(
        r#"{{"id":"name:crm;lsn:7","source":"/debezium/postgresql/crm","specversion":"1.0","type":"crm.changed",
        "data":{{"schema":{{"type":"struct"}},"payload":{{"after":{{"name":"{name}"}}}}}}}}"#
    );
    let mut message = Received::new("customers", body);
    message.key = key.map(str::to_owned);
    message.position = Some(Position { partition: "customers/0".to_owned(), offset });
    message.event().unwrap()
}

/// Checks that each change which Debezium sends under one id is stored once, also if it is sent again at later offsets.
pub async fn changes_that_share_an_id_are_stored_once_each(subject: &impl Subject) {
    let rows = |first| [("1", "Ann"), ("2", "Ann"), ("2", "Bob")].into_iter().zip(first..);
    let rows = |first| rows(first).map(|((key, name), offset)| snapshot_row(Some(key), name, offset));
    assert_eq!(store(subject, &rows(0).take(2).collect::<Vec<_>>()).await, 2);
    assert_eq!(store(subject, &rows(2).collect::<Vec<_>>()).await, 1);
    let without_key = [5, 6, 6].map(|offset| snapshot_row(None, "Ann", offset));
    assert_eq!(store(subject, &without_key).await, 2, "a table without a key can have equal rows");
    let first = subject.rows().await.remove(0).envelope;
    assert_eq!(first.payload, r#"{"after":{"name":"Ann"}}"#);
    // A consumer that looks up only this id takes each of these messages for a duplicate, and so repeats none.
    assert_eq!(first.message_id, MessageId::from_name("/debezium/postgresql/crm\0name:crm;lsn:7"));
}

/// Checks that a change is recognised by its key if its row has no header `outbox-change`.
pub async fn a_change_is_recognised_in_a_row_without_its_hash(subject: &impl Subject) {
    let changes = [snapshot_row(Some("1"), "Ann", 0), snapshot_row(Some("2"), "Bob", 1)];
    let mut stored = changes[0].clone();
    stored.headers.remove("outbox-change");
    stored.payload = format!(r#"{{"schema":{{"type":"struct"}},"payload":{}}}"#, stored.payload);
    subject.append(&[stored]).await;
    assert_eq!(store(subject, &changes).await, 1);
    assert_eq!(subject.rows().await[1].envelope.ordering_key.as_deref(), Some("2"));
}

/// Checks that the store remembers that a purge has deleted rows.
pub async fn a_purge_of_received_events_is_remembered(subject: &impl Subject) {
    store(subject, &[placed(1)]).await;
    assert!(!subject.store().has_purged().await.unwrap());
    purge_placed(subject).await;
    assert!(subject.store().has_purged().await.unwrap());
}
