//! These also run against a namespace or the emulator: set `OUTBOX_TEST_SERVICE_BUS` to its connection string. The README of
//! `outbox-amqp` lists the queues that they need.

use super::{KEY, QUEUE, SESSIONS, StandIn, TOPIC, message, take_until};
use outbox_amqp::Amqp;
use outbox_core::{
    Envelope, MessageId, Relay, Router,
    consume::{Positions, Source},
    publish::{Publication, PublishError, Publisher},
    testing::{MemoryStore, TestRelay},
};
use outbox_tests::{
    events::OrderNumbered,
    foreign::{answer, event, python},
    receiving::{Service, numbered, publication, publish, publish_accepting},
    wait::until,
};
use serde_json::json;
use std::future::pending;

/// Returns the connection string, and the stand-in if that is used.
async fn namespace() -> (String, Option<StandIn>) {
    if let Ok(text) = std::env::var("OUTBOX_TEST_SERVICE_BUS") {
        return (text, None);
    }
    let stand_in = StandIn::start().await;
    (stand_in.connection_string(KEY), Some(stand_in))
}

fn client(text: &str) -> Amqp {
    Amqp::service_bus(text).unwrap().queue(QUEUE).queue(SESSIONS)
}

/// Some keys are too long for a session, and some events have none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_instances_receive_each_key_in_order() {
    let (text, _stand_in) = namespace().await;
    let event = |number: u32| {
        let key = format!("{}{}", "ü".repeat(number as usize % 2 * 90), number % 12);
        let ordered = Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &key);
        let unordered =
            Envelope::stored(MessageId::new(), ordered.event_type.to_string(), 1, ordered.payload.clone());
        if number.is_multiple_of(12) { unordered } else { ordered }
    };
    // The rounds share their tables, because a message whose settlement a stop has cut off is delivered again.
    let service = Service::default();
    for (first, client) in [(0, client(&text)), (120, client(&text).fold_keys(3))] {
        let end = first + 120;
        let instances = [1, 2].map(|_| service.start(client.subscribe(SESSIONS).max_sessions(2)));
        let events: Vec<_> = (first..end).map(event).collect();
        publish(publication(client, SESSIONS), &events).await;
        until("all are handled", async || service.numbers().len() >= end as usize).await;
        for instance in instances {
            instance.stop().await;
        }
        for key in 1..12 {
            let handled: Vec<_> = service.numbers().into_iter().filter(|number| number % 12 == key).collect();
            assert_eq!(handled, (key..end).step_by(12).collect::<Vec<_>>());
            let stored = events[key as usize].ordering_key.as_deref();
            assert_eq!(service.context(first + key).ordering_key(), stored);
        }
        assert_eq!(service.context(first).ordering_key(), None);
    }
}

#[tokio::test]
async fn duplicate_detection_drops_a_retry_but_no_intended_repeat() {
    let (text, _stand_in) = namespace().await;
    let (client, retried, store) = (client(&text), message(QUEUE, "retried"), MemoryStore::default());
    for _ in 0..2 {
        client.publish(retried.clone()).await.unwrap();
    }
    store.append_envelopes(&[numbered(1)]).unwrap();
    let second = Publication::new("tests.second", client.clone()).events("orders.*").to(QUEUE);
    let router = Router::builder().publish(publication(client.clone(), QUEUE)).publish(second);
    TestRelay::new(store, router.build().unwrap()).drain().await.assert_all_dispatched();
    client.publish(message(QUEUE, "last")).await.unwrap();
    let mut source = client.subscribe(QUEUE);
    source.connect(&Positions::new()).await.unwrap();
    let payloads: Vec<_> =
        take_until(&mut source, "last").await.iter().map(|message| message.payload.to_vec()).collect();
    source.disconnect().await;
    assert_eq!(payloads, ["retried", r#"{"number":1}"#, r#"{"number":1}"#, "last"].map(str::as_bytes));
}

#[tokio::test]
async fn a_topic_gets_events_only_if_its_subscription_exists() {
    let (text, _stand_in) = namespace().await;
    let plain = || Amqp::service_bus(&text).unwrap();
    for (client, destination, expected) in [
        (plain(), TOPIC, "could be a topic"),
        (plain(), "outbox-missing", "destination-missing:outbox-missing (can't be accepted)"),
        (
            plain().topic(TOPIC, "mailer").topic(TOPIC, "missing"),
            TOPIC,
            r#"subscription "missing" doesn't exist"#,
        ),
        (plain().queue("outbox-missing"), "outbox-missing", "it doesn't exist"),
        (plain(), "outbox?x", "use letters"),
    ] {
        let router = Router::builder().publish(publication(client, destination)).build().unwrap();
        let error = Relay::new(MemoryStore::default(), router).run(pending()).await.unwrap_err().to_string();
        assert!(error.contains(destination) && error.contains(expected), "{error}");
    }
    let (client, service) = (plain().topic(TOPIC, "mailer"), Service::default());
    for (source, expected) in
        [(client.subscribe("outbox-missing"), "doesn't exist; create it"), (client.subscribe(TOPIC), TOPIC)]
    {
        let error = service.consumer(source).run(pending()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    publish(publication(client.clone(), TOPIC), &[numbered(1)]).await;
    publish_accepting(&format!("topic-undeclared:{TOPIC}"), publication(plain(), TOPIC), &[numbered(2)])
        .await;
    service.run_until(client.subscribe_to_topic(TOPIC, "mailer"), 2).await;
    assert_eq!(service.numbers(), [1, 2]);
}

#[tokio::test]
async fn a_message_that_is_too_large_is_rejected_with_both_sizes() {
    let (text, _stand_in) = namespace().await;
    let mut with_header = message(QUEUE, "1");
    with_header.headers.insert("long".to_owned(), "1".repeat(40_000));
    for (message, size) in [(message(QUEUE, vec![b'1'; 2_000_000]), "2000000"), (with_header, "40004")] {
        let Err(PublishError::Rejected(error)) = client(&text).publish(message).await else {
            panic!("{size} bytes")
        };
        assert!(error.to_string().contains(size) && error.to_string().contains("accepts"), "{error}");
    }
}

#[tokio::test]
async fn microsofts_sdk_reads_our_messages_and_we_read_its() {
    let (text, _stand_in) = namespace().await;
    let sdk = async |mut request: serde_json::Value| {
        (request["connection"], request["queue"]) = (json!(text), json!(SESSIONS));
        answer(&mut python("service_bus/sdk.py"), request).await
    };
    let events: Vec<_> = (0..3).map(numbered).collect();
    publish(publication(client(&text), SESSIONS), &events).await;
    for ((read, event), number) in sdk(json!({ "read": 3 })).await.iter().zip(&events).zip(0..) {
        let expected = json!([event.message_id, { "number": number }, "order/1"]);
        assert_eq!(json!([read["event"]["id"], read["data"], read["session"]]), expected);
    }
    sdk(json!({ "send": [event(3), event(4)] })).await;
    let service = Service::default();
    service.run_until(client(&text).subscribe(SESSIONS), 4).await;
    assert_eq!(service.numbers(), [3, 4]);
    let cx = service.context(3);
    assert_eq!(cx.occurred_at().to_rfc3339(), "2030-01-02T03:04:05+00:00");
    let expected = ["7", "00000000-0000-0000-0000-000000000001", "placed"];
    assert_eq!(["number", "who", "subject"].map(|name| cx.header(name)), expected.map(Some));
}
