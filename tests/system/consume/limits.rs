//! Messages that a database could refuse, and the reports of a consumer.

use outbox_core::{
    Envelope, MessageId, OutboxEvent, OutboxOperator, Status,
    consume::{
        InboundStore, Jump, KnownEvents, PositionChange, Positions, Received, Records, Source, SourceError,
        bytes_as_text,
    },
    observe::Observed,
};
use outbox_seaorm::{
    SeaOrmStore,
    doctor::{DoctorOptions, examine},
};
use outbox_tests::{
    conformance::foreign::{any_message, seeded},
    database::TestDatabase,
    events::OrderNumbered,
    for_each_database,
    receiving::{Service, numbered},
    running::Running,
    subject::{Sql, Subject},
    wait::until,
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

for_each_database! {
    every_database_stores_any_message,
    large_messages_are_dead_letters_and_hide_no_good_copy,
    jumps_reach_observers_and_the_doctor,
}

const MIB: usize = 1024 * 1024;

/// Delivers its messages one by one.
struct Listed(Vec<Received>, Vec<Jump>);

impl Source for Listed {
    fn name(&self) -> &'static str {
        "listed"
    }

    async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
        Ok(())
    }

    async fn receive(&mut self, _: usize) -> Result<Vec<Received>, SourceError> {
        if self.0.is_empty() { std::future::pending().await } else { Ok(vec![self.0.remove(0)]) }
    }

    fn take_jumps(&mut self) -> Vec<Jump> {
        std::mem::take(&mut self.1)
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        Ok(0)
    }
}

/// All have the same id.
fn message(payload: impl Into<Vec<u8>>) -> Received {
    let mut message = Received::new("orders", payload);
    let headers = [("ce_type", "orders.order-numbered"), ("ce_id", "the-id"), ("ce_source", "/shop")];
    message.headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    message
}

fn good() -> Received {
    message(r#"{"number":9}"#)
}

async fn every_database_stores_any_message(database: &TestDatabase) {
    let mut random = seeded();
    let messages = (0..200).map(|_| any_message(&mut random)).map(|(key, headers, body)| {
        let mut message = Received::new("orders", body);
        message.key = Some(bytes_as_text(&key));
        message.headers =
            headers.iter().map(|(name, value)| (bytes_as_text(name), bytes_as_text(value))).collect();
        message
    });
    let messages: Vec<_> = messages.chain([good()]).collect();
    let unreadable = messages.iter().filter(|message| message.event().is_err()).count();
    let service = Service::on(SeaOrmStore::new(database.db.clone()));
    let consumer = service.start(Listed(messages, Vec::new()));
    let is_done = async || {
        service.numbers().contains(&9)
            && database.count("outbox WHERE finished_at IS NULL AND ordered = 0").await == 0
    };
    until("the last one is handled", is_done).await;
    consumer.stop().await;
    let kept = database
        .count("outbox WHERE event_type = 'outbox.unreadable-message' AND status <> 'dispatched'")
        .await;
    assert_eq!((database.count("outbox").await, usize::try_from(kept)), (201, Ok(unreadable)));
}

/// The third one is within the consumer's limit, but with its row it is larger than MariaDB's default packet.
async fn large_messages_are_dead_letters_and_hide_no_good_copy(database: &TestDatabase) {
    let text = |bytes| format!("\"{}\"", "x".repeat(bytes));
    let mut messages =
        vec![message(vec![0; 3 * MIB]), message(text(16 * MIB)), message(text(16 * MIB - 2)), good()];
    messages[1].key = Some("a summary holds up nothing".into());
    messages[2].headers.remove("ce_id");
    let service = Service::on(SeaOrmStore::new(database.db.clone()));
    service.run_until(Listed(messages, Vec::new()), 9).await;
    let rows = Sql::new(database).rows().await;
    let states: Vec<_> = rows.iter().map(|row| (row.status, row.attempts)).collect();
    assert_eq!(states, [(Status::Dead, 1), (Status::Dead, 1), (Status::Dead, 1), (Status::Dispatched, 1)]);
    assert_eq!(serde_json::from_str::<Received>(&rows[0].envelope.payload).unwrap().payload.len(), 3 * MIB);
    assert!(
        serde_json::from_str::<Received>(&rows[1].envelope.payload).is_err(),
        "no version reads it as a message"
    );
    assert_eq!(rows[1].envelope.ordering_key, None);
    let limit = service.store.max_payload_bytes().await.unwrap().min(16 * MIB);
    let (_, error) = rows[1].last_error.as_ref().unwrap();
    assert!(error.contains(&format!("a row of {limit},")) && error.contains("max_message_bytes"), "{error}");
}

#[outbox_tests::test]
async fn a_payload_that_an_older_version_has_left_out_is_not_read_as_null() {
    let (service, mut stored) = (Service::default(), message(""));
    stored.headers.insert("outbox-payload".into(), "left out, because it has 5242880 bytes".into());
    let row =
        Envelope::stored(MessageId::new(), "outbox.unreadable-message".into(), 1, json!(stored).to_string());
    service.store.store_received("listed", &[row], &PositionChange::default()).await.unwrap();
    service.run_until(Listed(vec![good()], Vec::new()), 9).await;
    assert_eq!(service.store.rows()[0].status, Status::Dead);
}

#[test]
fn a_copy_is_recognised_after_the_row_that_took_its_id_was_purged() {
    let event = numbered(1);
    let both = ["/a", "/b"].map(|source| event.clone().with_header("ce_source", source));
    let (second, mut known) =
        (KnownEvents::default().without_copies(&both).remove(1), KnownEvents::default());
    known.add(second.message_id, &second.event_type, None, &second.headers);
    assert_eq!(known.without_copies(&both[1..]), []);
}

#[test]
fn headers_that_fill_their_column_arrive() {
    let mut message = good();
    message.headers.insert("ce_id".into(), MessageId::new().to_string());
    message.headers.insert("a".into(), "x".repeat(64 * 1024 - r#"{"a":""}"#.len()));
    assert_eq!(message.event().unwrap().headers["a"], message.headers["a"]);
}

async fn jumps_reach_observers_and_the_doctor(database: &TestDatabase) {
    let (service, missed) =
        (Service::on(SeaOrmStore::new(database.db.clone())), Arc::new(Mutex::new(Vec::new())));
    let jumps = vec![Jump::new("orders/0", 3, 5), Jump::new("orders/0", 6, 9), Jump::new("orders/1", 7, 0)];
    let counts = missed.clone();
    let observer = move |event: &Observed<'_>| {
        if let Observed::Jumped { missed, .. } = event {
            counts.lock().unwrap().push(*missed);
        }
    };
    let consumer = service.consumer(Listed(vec![good()], jumps)).relay(|relay| relay.observe(observer));
    let consumer = Running::consume(consumer);
    service.until(9).await;
    consumer.stop().await;
    assert_eq!(*missed.lock().unwrap(), [5, 0]);
    let error = Sql::new(database).rows().await.remove(0).last_error.unwrap().1;
    assert!(
        error.contains("deleted 5 messages of \"orders/0\" before they were received, at offsets 3 to 8"),
        "{error}"
    );
    let findings = examine(&service.store, &DoctorOptions::default()).await.unwrap().findings;
    let of_events = findings.iter().filter(|finding| finding.subject.event.is_some());
    assert_eq!(
        of_events.map(|finding| finding.code).collect::<Vec<_>>(),
        ["messages-missed", "partition-rewound"]
    );
}

/// Debezium's outbox router sends that with `schemas.enable=false`. By default it sends no name of the event.
#[outbox_tests::test]
async fn a_payload_that_is_json_in_a_string_is_read() {
    let mut routed = Received::new("outbox.event.order", r#""{\"number\": 1}""#);
    routed.headers.insert("id".into(), MessageId::new().to_string());
    let service = Service::default();
    let consumer = service.consumer(Listed(vec![routed, good()], Vec::new()));
    let consumer = consumer.read_with(|message| message.as_event(&OrderNumbered::NAME).map(Some));
    consumer.run(service.until(9)).await.unwrap();
    assert!(service.numbers().contains(&1), "{:?}", service.store.rows()[0].last_error);
}

/// Such records have no name of an event, so they stand for each event with the id.
#[test]
fn records_of_only_a_source_and_an_id_are_read_and_written() {
    let plain = numbered(1);
    let id = plain.message_id;
    let of_source = MessageId::from_name(&format!("/a\0{id}"));
    for (event, own) in [(plain.clone(), id), (plain.with_header("ce_source", "/a"), of_source)] {
        let (events, stored) = ([event], BTreeSet::from([own, MessageId::from_name(&id.to_string())]));
        assert!(stored.is_subset(&Records::ids_of(&events).into_iter().collect()));
        assert!(stored.is_subset(&Records::default().without_copies(&events).1.into_iter().collect()));
        assert_eq!(Records { stored }.without_copies(&events), (vec![], vec![]));
    }
}

/// Readers can take the id from the payload, or build an event with a new one.
#[outbox_tests::test]
async fn a_redelivery_is_unreadable_only_if_its_reader_gives_it_a_new_id() {
    let redelivered = |topic, key: &str| {
        let mut message = Received::new(topic, "{}");
        (message.redelivered, message.key) = (true, Some(key.to_owned()));
        message
    };
    let service = Service::default();
    let consumer =
        service.consumer(Listed(vec![redelivered("new", "a"), redelivered("stable", "b")], Vec::new()));
    let consumer = Running::consume(consumer.read_with(|message| {
        let mut event = numbered(u32::from(message.topic == "stable"));
        if message.topic == "stable" {
            event.message_id = MessageId::from_name("order 1");
        }
        Ok(Some(event))
    }));
    service.until(1).await;
    let dead = service.store.rows().remove(0);
    assert_eq!((dead.status, service.numbers()), (Status::Dead, vec![1]));
    // It has a key, so it is passed on before it is read.
    service.store.replay(dead.id, "ann", None).await.unwrap();
    service.until(0).await;
    consumer.stop().await;
}

/// The attribute `id` is required, but not every producer sends it.
#[outbox_tests::test]
async fn a_cloud_event_without_an_id_is_recognised_by_the_id_of_its_message() {
    let delivery = |number: u32, redelivered| {
        let mut message = message(json!({ "number": number }).to_string());
        message.headers.remove("ce_id");
        message.headers.insert("message-id".to_owned(), number.to_string());
        message.redelivered = redelivered;
        message
    };
    let service = Service::default();
    let messages = vec![delivery(1, false), delivery(1, true), delivery(2, true), good()];
    service.run_until(Listed(messages, Vec::new()), 9).await;
    let rows = service.store.rows();
    assert_eq!(rows.iter().map(|row| row.status).collect::<Vec<_>>(), [Status::Dispatched; 3]);
}

/// A call is repeated if its relay crashes after it has stored the event.
#[outbox_tests::test]
async fn an_unreadable_message_without_an_id_gets_the_same_id_in_each_call() {
    let (service, ids) = (Service::default(), Arc::<Mutex<Vec<MessageId>>>::default());
    let consumer = service.consumer(Listed(vec![Received::new("orders", "{}")], Vec::new()));
    let seen = ids.clone();
    let consumer = Running::consume(consumer.read_with(move |message| {
        seen.lock().unwrap().push(message.as_event(&OrderNumbered::NAME)?.message_id);
        message.event().map(Some)
    }));
    let dead = || service.store.rows().into_iter().filter(|row| row.status == Status::Dead);
    until("it is dead", async || dead().count() == 1).await;
    service.store.replay(dead().next().unwrap().id, "ann", None).await.unwrap();
    until("its replay is dead", async || dead().count() == 2).await;
    consumer.stop().await;
    let ids = ids.lock().unwrap();
    assert_eq!(ids[1..], [ids[1]; 2]);
}
