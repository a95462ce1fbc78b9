//! What the conformance suite doesn't cover. Emulators never fail a part of a request, so a scripted server does that.

use super::{
    brokers::aws::{BusBroker, SnsBroker, arn, create_queue, events, fifo, sns, sqs},
    conformance::with_destination,
};
use axum::http::{HeaderMap, StatusCode};
use outbox_aws::{EventBridge, Sns, Sqs};
use outbox_core::{
    Envelope, OutboxEvent, Relay, Status,
    consume::{InboundStore, Jump},
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::MemoryStore,
};
use outbox_tests::{
    broker::Broker,
    database::unique_name,
    events::{OrderNumbered, placed_many},
    foreign,
    receiving::{Service, in_any_order, numbered, publication, publish},
    running::{Running, fast},
    wait::until,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

/// Starts a server that speaks the JSON protocol. `answer` gets the operation and the request; an answer with `__type` is an error.
async fn scripted(answer: impl Fn(&str, Value) -> Value + Clone + Send + Sync + 'static) -> String {
    let serve = async move |headers: HeaderMap, body: String| {
        let answer = match headers["x-amz-target"].to_str().unwrap().split_once('.').unwrap().1 {
            "GetQueueUrl" => json!({ "QueueUrl": "http://127.0.0.1/queue" }),
            "GetQueueAttributes" => json!({ "Attributes": { "MaximumMessageSize": "8192" } }),
            operation => answer(operation, serde_json::from_str(&body).unwrap()),
        };
        (
            if answer["__type"].is_null() { StatusCode::OK } else { StatusCode::BAD_REQUEST },
            answer.to_string(),
        )
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(serve)).into_future());
    url
}

/// The answer to `SendMessageBatch`. `fails` returns the code of an entry that isn't stored.
fn batch_answer(request: &Value, mut fails: impl FnMut(&Value) -> Option<&'static str>) -> Value {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for entry in request["Entries"].as_array().unwrap() {
        match fails(entry) {
            Some("unlisted") => {}
            Some(code) => failed.insert(
                0,
                json!({ "Id": entry["Id"], "Code": code, "SenderFault": code != "InternalError" }),
            ),
            None => {
                successful.insert(0, json!({ "Id": entry["Id"], "MessageId": "1", "MD5OfMessageBody": "" }));
            }
        }
    }
    json!({ "Successful": successful, "Failed": failed })
}

pub(crate) async fn drain(publication: Publication<impl Publisher>, events: &[Envelope]) -> MemoryStore {
    let store = MemoryStore::default();
    store.append_envelopes(events).unwrap();
    let (pause, mut config) = (std::time::Duration::from_millis(5), fast());
    (config.circuit.base, config.circuit.cap) = (pause, pause);
    let relay = Running::start(
        Relay::new(store.clone(), in_any_order().publish(publication).build().unwrap()).with_config(config),
    );
    until("all are finished", || async { store.rows().iter().all(|row| row.finished_at.is_some()) }).await;
    relay.stop().await;
    store
}

pub(crate) fn message(destination: &str, text: &str) -> Outgoing {
    let mut message = Outgoing::new(destination, OrderNumbered::NAME, json!(text).to_string());
    message.attributes.insert("id", message.message_id.to_string());
    message
}

#[tokio::test]
async fn a_backlog_shares_its_requests() {
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let seen = sizes.clone();
    let url = scripted(move |_, request| {
        seen.lock().unwrap().push(request["Entries"].as_array().unwrap().len());
        batch_answer(&request, |_| None)
    })
    .await;
    drain(publication(Sqs::new(sqs(&url)), "queue"), &placed_many(1_000)).await;
    let sizes = sizes.lock().unwrap();
    assert!(sizes.len() <= 150 && sizes.iter().all(|size| *size <= 10), "{sizes:?}");
}

#[tokio::test]
async fn failed_entries_use_no_attempt_and_keep_the_order_of_their_keys() {
    let stored = Arc::new(Mutex::new((fastrand::Rng::with_seed(1), Vec::<(String, u64)>::new())));
    let queue = stored.clone();
    let url = scripted(move |_, request| {
        let (random, queue) = &mut *queue.lock().unwrap();
        let mut groups = BTreeSet::new();
        batch_answer(&request, |entry| {
            let group = entry["MessageGroupId"].as_str().unwrap().to_owned();
            assert!(groups.insert(group.clone()), "a request has one message of a key");
            let code = ["InternalError", "ThrottlingException", "KMS.DisabledException", "unlisted"]
                .get(random.usize(..30))
                .copied();
            let event: Value = serde_json::from_str(entry["MessageBody"].as_str().unwrap()).unwrap();
            queue.extend(code.is_none().then(|| (group, event["data"]["number"].as_u64().unwrap())));
            code
        })
    })
    .await;
    let event = |number: u32| {
        Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &(number % 20).to_string())
    };
    let store =
        drain(publication(Sqs::new(sqs(&url)), "queue.fifo"), &(0..200).map(event).collect::<Vec<_>>()).await;
    assert!(store.rows().iter().all(|row| (row.status, row.attempts) == (Status::Dispatched, 1)));
    assert!(store.rows().iter().any(|row| row.claims > 1));
    for order in 0..20 {
        let queue = &stored.lock().unwrap().1;
        let numbers =
            queue.iter().filter(|(group, _)| *group == format!("order/{order}")).map(|(_, number)| *number);
        assert!(numbers.eq((order..200).step_by(20)), "{queue:?}");
    }
}

#[tokio::test]
async fn a_message_that_fails_a_whole_request_is_rejected_alone() {
    let url = scripted(|_, request| {
        let text = request["Entries"].to_string();
        let bodies = request["Entries"]
            .as_array()
            .unwrap()
            .iter()
            .map(|entry| entry["MessageBody"].as_str().unwrap().len());
        assert!(bodies.sum::<usize>() <= 8_192 && !text.contains('\u{ffff}'));
        if text.contains("poison") {
            json!({ "__type": "InvalidMessageContents" })
        } else {
            batch_answer(&request, |_| None)
        }
    })
    .await;
    let publisher = Sqs::new(sqs(&url));
    assert_eq!(publisher.check(&["queue".to_owned()]).await.unwrap(), []);
    let texts =
        ["\u{ffff}".to_owned(), "poison".to_owned(), "x".repeat(6_000), "x".repeat(6_000), "x".repeat(9_000)];
    let results =
        futures_util::future::join_all(texts.iter().map(|text| publisher.publish(message("queue", text))))
            .await;
    let [Ok(()), Err(PublishError::Rejected(_)), Ok(()), Ok(()), Err(PublishError::Rejected(large))] =
        &results[..]
    else {
        panic!("{results:?}")
    };
    assert!(large.to_string().contains("9002 of them its payload, and SQS accepts 8192"), "{large}");
}

#[tokio::test]
async fn results_of_a_bus_are_matched_by_their_places() {
    let url = scripted(|_, request| {
        let result = |entry: &Value| match ["MalformedDetail", "ThrottlingException"].iter().find(|code| entry.to_string().contains(**code)) {
            Some(code) => json!({ "ErrorCode": code }),
            None => json!({ "EventId": "1" }),
        };
        json!({ "FailedEntryCount": 2, "Entries": request["Entries"].as_array().unwrap().iter().map(result).collect::<Vec<_>>() })
    })
    .await;
    let publisher = EventBridge::new(events(&url));
    let sends = ["fine", "MalformedDetail", "ThrottlingException", "fine"]
        .map(|text| publisher.publish(message("bus", text)));
    let results = futures_util::future::join_all(sends).await;
    assert!(
        matches!(
            results[..],
            [Ok(()), Err(PublishError::Rejected(_)), Err(PublishError::Unavailable(_)), Ok(())]
        ),
        "{results:?}"
    );
}

pub(crate) async fn start_error(publisher: impl Publisher, destination: &str) -> String {
    start_accepting("", publisher, destination).await
}

pub(crate) async fn start_accepting(risks: &str, publisher: impl Publisher, destination: &str) -> String {
    let router =
        in_any_order().accept_risk(risks).publish(publication(publisher, destination)).build().unwrap();
    Relay::new(MemoryStore::default(), router)
        .run(async {})
        .await
        .map_or_else(|error| error.to_string(), |()| "starts".to_owned())
}

#[tokio::test]
async fn a_destination_that_would_drop_messages_is_an_error_at_the_start() {
    let (url, name) = (SnsBroker::url(), unique_name("aws::drops"));
    sns(&url).create_topic().name(&name).send().await.unwrap();
    drop(events(&url).create_event_bus().name(&name).send().await);
    let denied = scripted(|_, _| json!({ "__type": "AccessDeniedException" })).await;
    let (topics, buses, unseen) =
        (Sns::new(sns(&url)), EventBridge::new(events(&url)), EventBridge::new(events(&denied)));
    for (error, expected) in [
        (start_error(topics.clone(), &arn("sns", &name)).await, "it has no subscription"),
        (start_error(topics.clone(), &name).await, "a topic is named by its ARN"),
        (start_accepting("topic-unsubscribed:*", topics, &arn("sns", &name)).await, "starts"),
        (start_error(buses.clone(), &name).await, "it has no rule"),
        (start_accepting("destination-missing:*", buses.clone(), "missing").await, "it doesn't exist"),
        (start_accepting("bus-without-rule:*", buses, &name).await, "starts"),
        (start_error(unseen.clone(), &name).await, "allow `events:DescribeEventBus`"),
        (start_accepting("bus-unchecked:*", unseen, &name).await, "starts"),
        (
            start_error(Sqs::new(sqs(&url)), "arn:aws:sqs:eu-west-1:123456789012:a").await,
            "the queue is in eu-west-1",
        ),
        (start_error(Sqs::new(sqs(&url)), "orders.order-placed").await, "choose one with `.to(…)`"),
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

/// The server confirms every event, as EventBridge does.
#[tokio::test]
async fn nothing_is_sent_to_a_missing_bus() {
    let url = scripted(|operation, _| match operation {
        "PutEvents" => json!({ "FailedEntryCount": 0, "Entries": [{ "EventId": "1" }] }),
        _ => json!({ "__type": "ResourceNotFoundException" }),
    })
    .await;
    let (store, publication) = (MemoryStore::default(), publication(EventBridge::new(events(&url)), ""));
    store.append_envelopes(&[numbered(1)]).unwrap();
    let router = in_any_order().publish(publication.to_each(|_| "missing".to_owned())).build().unwrap();
    Relay::new(store.clone(), router).pass().await.unwrap();
    let row = store.rows().remove(0);
    assert_eq!((row.status, row.attempts), (Status::Pending, 0));
    assert!(row.last_error.unwrap().1.contains("it doesn't exist"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_reads_what_boto3_sends_to_a_topic_or_a_bus() {
    async fn check<B: Broker>(_: &B, destination: &str) {
        foreign::send::<B>(destination, &foreign::events(0..3)).await;
        let service = Service::default();
        service.run_until_all(B::source(&B::url(), destination), 3).await;
        assert_eq!(BTreeSet::from_iter(service.numbers()), [0, 1, 2].into());
        assert!(service.context(0).header("ce_source").unwrap().contains("python"));
    }
    with_destination("aws::boto3_topic", check::<SnsBroker>).await;
    with_destination("aws::boto3_bus", check::<BusBroker>).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_delivery_carries_more_headers_than_attributes_and_a_key_that_is_no_group() {
    let (url, name) = (SnsBroker::url(), fifo(&unique_name("aws::raw")));
    create_queue(&url, &name).await;
    let topic = sns(&url)
        .create_topic()
        .name(&name)
        .attributes("FifoTopic", "true")
        .send()
        .await
        .unwrap()
        .topic_arn
        .unwrap();
    let subscribe = sns(&url).subscribe().topic_arn(&topic).protocol("sqs").endpoint(arn("sqs", &name));
    subscribe.attributes("RawMessageDelivery", "true").send().await.unwrap();
    let event =
        Envelope::new(&OrderNumbered { number: 1 }).unwrap().with_aggregate("order", &"ä ".repeat(80));
    let event = (0..20).fold(event, |event, number| event.with_header(format!("header-{number}"), "1"));
    publish(publication(Sns::new(sns(&url)), &topic), std::slice::from_ref(&event)).await;
    let service = Service::default();
    service.run_until(Sqs::new(sqs(&url)).subscribe(&name), 1).await;
    let received = service.context(1);
    assert_eq!(received.ordering_key(), event.ordering_key.as_deref());
    assert!(event.headers.keys().all(|name| received.header(name) == Some("1")));
}

/// Moto reports the default retention of four days.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absence_longer_than_the_retention_is_reported_once() {
    with_destination::<SnsBroker>("aws::retention", async |_, destination| {
        let (queue, source) = (fifo(destination), || SnsBroker::source(&SnsBroker::url(), destination));
        let days_ago = |days| (chrono::Utc::now() - chrono::Days::new(days)).timestamp().cast_unsigned();
        let (mut number, risk) = (0, format!("missed-messages:{queue}"));
        for (days, accepts_loss, expected) in
            [(Some(5), false, 1), (Some(5), true, 0), (Some(3), false, 0), (None, false, 0)]
        {
            let stored = days.map(|days| ("received-until".to_owned(), days_ago(days)));
            let service = Service::at(&queue, stored.into_iter().collect()).await;
            let service = if accepts_loss { service.accepting(&risk) } else { service };
            for _ in 0..2 {
                number += 1;
                publish(
                    publication(SnsBroker::publisher(&SnsBroker::url()), destination),
                    &[numbered(number)],
                )
                .await;
                service.run_until(source(), number).await;
            }
            let reports =
                service.store.rows().into_iter().filter(|row| row.envelope.event_name() == Jump::MISSED);
            let errors: Vec<_> = reports.map(|row| row.last_error.unwrap().1).collect();
            assert_eq!(errors.len(), expected, "{days:?}");
            assert!(
                errors.iter().all(|error| error.contains("may have deleted") && error.contains(&risk)),
                "{errors:?}"
            );
            let until = service.store.positions(&queue).await.unwrap()["received-until"];
            assert!(accepts_loss || until > days_ago(1), "{days:?}");
        }
    })
    .await;
}
