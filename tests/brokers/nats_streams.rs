//! Streams with other settings than ours, and streams that change.

use super::{
    brokers::nats::NatsBroker,
    nats::{stream, url},
};
use async_nats::jetstream::{
    Context, new as jetstream,
    stream::{Config, DiscardPolicy, RetentionPolicy},
};
use outbox_core::{
    OutboxEvent, OutboxOperator, OutboxStore, Relay, Router, Status,
    consume::{InboundStore, Positions, Source, SourceError},
    operate::PublishAgain,
    publish::{Outgoing, Publisher},
    testing::{MemoryStore, TestRelay},
};
use outbox_nats::{Nats, Subscription};
use outbox_tests::{
    broker::Broker,
    events::OrderNumbered,
    foreign::{events, send, send_with},
    own_server::OwnServer,
    proxy::Proxy,
    receiving::{Service, numbered, publication},
    running::{Running, fast},
    wait::until,
};
use serde_json::json;

fn source(stream: &str) -> Subscription {
    NatsBroker::source(&url(), stream)
}

async fn last_sequence(context: &Context, name: &str) -> u64 {
    context.get_stream(name).await.unwrap().cached_info().state.last_sequence
}

async fn start_relay(store: &MemoryStore, url: &str, subject: &str) -> Running {
    let router = Router::builder().discover_only([]).publish(publication(Nats::new(url).unwrap(), subject));
    let relay = Running::start(Relay::new(store.clone(), router.build().unwrap()).with_config(fast()));
    until("the relay runs", async || !store.control().await.unwrap().relays.is_empty()).await;
    relay
}

#[tokio::test]
async fn only_a_retry_counts_as_a_duplicate() {
    let context = stream("tests-again", Config::default()).await;
    let subjects = vec!["tests-again".into(), "tests-again.*".into()];
    context
        .update_stream(Config { name: "tests-again".into(), subjects, ..Config::default() })
        .await
        .unwrap();
    let (nats, mut message) = (Nats::new(&url()).unwrap(), Outgoing::new("", OrderNumbered::NAME, "1"));
    for subject in ["tests-again.a", "tests-again.b", "tests-again.a"] {
        message.destination = subject.into();
        nats.publish(message.clone()).await.unwrap();
    }
    assert_eq!(last_sequence(&context, "tests-again").await, 2);

    let store = MemoryStore::default();
    store.append_envelopes(&[numbered(1)]).unwrap();
    let relay = start_relay(&store, &url(), "tests-again").await;
    for stored in 3..6 {
        until("it is published", async || {
            store.rows()[0].status == Status::Dispatched && store.deliveries().is_empty()
        })
        .await;
        assert_eq!(last_sequence(&context, "tests-again").await, stored);
        let again = PublishAgain::new("tests.publish", chrono::DateTime::UNIX_EPOCH);
        assert_eq!(store.publish_again(&again, "ann", None).await.unwrap(), 1);
    }
    relay.stop().await;
}

#[tokio::test]
async fn a_message_that_a_full_stream_has_refused_is_stored_when_there_is_room() {
    let context =
        stream("tests-room", Config { max_messages: 1, discard: DiscardPolicy::New, ..Config::default() })
            .await;
    let nats = Nats::new(&url()).unwrap();
    let [first, second] = ["1", "2"].map(|payload| Outgoing::new("tests-room", OrderNumbered::NAME, payload));
    nats.publish(first).await.unwrap();
    for _ in 0..2 {
        nats.publish(second.clone()).await.unwrap_err();
    }
    context.get_stream("tests-room").await.unwrap().purge().await.unwrap();
    nats.publish(second).await.unwrap();
    assert_eq!(last_sequence(&context, "tests-room").await, 2);
}

#[tokio::test]
async fn a_stream_is_checked_when_the_server_was_away_at_the_start() {
    let context = stream("tests-late", Config { max_messages: 3, ..Config::default() }).await;
    let (proxy, store) = (Proxy::before(&url()).await, MemoryStore::default());
    proxy.cut();
    let relay = start_relay(&store, &proxy.url, "tests-late").await;
    proxy.fix();
    store.append_envelopes(&(0..10).map(numbered).collect::<Vec<_>>()).unwrap();
    let is_named = async || {
        store
            .rows()
            .into_iter()
            .filter_map(|row| row.last_error)
            .any(|(_, error)| error.contains("`discard`"))
    };
    until("the events wait with the remedy", is_named).await;
    assert_eq!(last_sequence(&context, "tests-late").await, 0);
    context.update_stream(Config { name: "tests-late".into(), ..Config::default() }).await.unwrap();
    until("all are stored", async || last_sequence(&context, "tests-late").await == 10).await;
    relay.stop().await;
}

#[tokio::test]
async fn an_event_with_an_invalid_subject_is_a_dead_letter() {
    let store = MemoryStore::default();
    store.append_envelopes(&[numbered(1)]).unwrap();
    let router =
        Router::builder().publish(publication(Nats::new(&url()).unwrap(), "").to_each(|_| "a b".into()));
    TestRelay::new(store, router.build().unwrap()).drain().await.assert_dead(1);
}

#[tokio::test]
async fn a_stream_that_keeps_nothing_for_a_subscription_is_refused() {
    for (name, retention) in
        [("workqueue", RetentionPolicy::WorkQueue), ("interest", RetentionPolicy::Interest)]
    {
        stream("tests-retention", Config { retention, ..Config::default() }).await;
        let error = source("tests-retention").connect(&Positions::new()).await.unwrap_err();
        assert!(matches!(error, SourceError::Rejected(_)) && error.to_string().contains(name), "{error}");
    }
    let service = Service::default().accepting("stream-interest:tests-retention");
    let is_receiving = async || {
        send::<NatsBroker>("tests-retention", &events(1..2)).await;
        !service.numbers().is_empty()
    };
    service.consumer(source("tests-retention")).run(until("it receives", is_receiving)).await.unwrap();
}

#[tokio::test]
async fn messages_that_a_stream_deletes_unread_are_reported_once() {
    let name = "tests-gaps";
    let context = stream(name, Config { max_messages: 4, max_consumers: 1, ..Config::default() }).await;
    let (service, stream) = (Service::default(), context.get_stream(name).await.unwrap());
    send::<NatsBroker>(name, &events(1..7)).await;
    service.run_until(source(name), 6).await;
    assert_eq!(service.jumps(), [], "a new subscription has missed nothing");
    let accepting = Service::at("tests", service.store.positions("tests").await.unwrap()).await;
    let accepting = accepting.accepting("missed-messages:tests-gaps");

    // At the beginning, in the middle and at the end.
    send::<NatsBroker>(name, &events(7..13)).await;
    for sequence in [10, 12] {
        stream.delete_message(sequence).await.unwrap();
    }
    let missed = || service.jumps().iter().map(|jump| jump.2).sum::<u64>();
    service.run_until(source(name), 11).await;
    assert_eq!((service.numbers(), missed()), (vec![3, 4, 5, 6, 9, 11], 4));
    accepting.run_until(source(name), 11).await;
    assert_eq!(accepting.jumps(), []);
    let error = service.store.rows().into_iter().find_map(|row| row.last_error).unwrap().1;
    assert!(error.contains("accept the risk `missed-messages:tests-gaps`"), "{error}");

    // No message follows them.
    send::<NatsBroker>(name, &events(13..15)).await;
    stream.purge().await.unwrap();
    let consumer = service.start(source(name));
    until("they are reported", async || missed() > 4).await;
    consumer.stop().await;
    assert_eq!(service.jumps().last(), Some(&(13, 15, 2)));
}

/// A backup had two of five messages, and the stream has grown to six since.
#[tokio::test]
async fn a_restored_stream_is_read_from_its_first_new_message() {
    let name = "tests-restored";
    stream(name, Config::default()).await;
    let before = Service::default();
    send::<NatsBroker>(name, &events(1..3)).await;
    before.run_until(source(name), 2).await;
    let mut positions = before.store.positions("tests").await.unwrap();
    positions.values_mut().filter(|next| **next == 3).for_each(|next| *next = 6);
    send::<NatsBroker>(name, &events(3..7)).await;
    let service = Service::at("tests", positions).await;
    service.run_until(source(name), 6).await;
    assert_eq!((service.numbers(), service.jumps()), (vec![3, 4, 5, 6], vec![(6, 3, 0)]));
}

/// NATS 2.9 gives such a stream a new creation time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edited_stream_is_not_read_again_after_restarts() {
    let (mut server, first) = (OwnServer::start("nats"), Service::default());
    let url = server.url.clone();
    NatsBroker::connect(&url).await.create("edited").await;
    send_with::<NatsBroker>(&url, "edited", &events(0..5), json!({})).await;
    first.run_until(NatsBroker::source(&url, "edited"), 4).await;
    for description in ["one", "two"] {
        server.stop();
        server.restart();
        let config =
            Config { name: "edited".into(), description: Some(description.into()), ..Config::default() };
        jetstream(async_nats::connect(&url).await.unwrap()).update_stream(config).await.unwrap();
    }
    send_with::<NatsBroker>(&url, "edited", &events(5..6), json!({})).await;
    let positions = first.store.positions("tests").await.unwrap();
    let of_older_version = positions.clone().into_iter().filter(|(name, _)| name.contains('@')).collect();
    for positions in [positions, of_older_version] {
        let service = Service::at("tests", positions).await;
        service.run_until(NatsBroker::source(&url, "edited"), 5).await;
        assert_eq!((service.numbers(), service.jumps()), (vec![5], vec![]));
    }
}

/// During a deploy, the versions take turns. The older one knows only the position with the creation time.
#[tokio::test]
async fn positions_and_headers_of_an_older_version_are_read() {
    let name = "tests-older";
    let created = stream(name, Config::default()).await.get_stream(name).await.unwrap().cached_info().created;
    let first = Service::default();
    send::<NatsBroker>(name, &events(1..3)).await;
    first.run_until(source(name), 2).await;
    let mut positions = first.store.positions("tests").await.unwrap();
    assert_eq!(positions.insert(format!("{name}@{}", created.unix_timestamp_nanos()), 5), Some(3));
    let headers = [
        ["Nats-Msg-Id", "5"],
        ["ce-id", "5"],
        ["ce-type", "orders.order-numbered.v1"],
        ["a%20b", "two%0Alines"],
    ];
    send::<NatsBroker>(
        name,
        &[events(3..5), vec![json!({ "headers": headers, "body": r#"{"number":5}"# })]].concat(),
    )
    .await;
    let service = Service::at("tests", positions).await;
    service.run_until(source(name), 5).await;
    assert_eq!((service.numbers(), service.jumps()), (vec![5], vec![]));
    assert_eq!(service.context(5).header("a b"), Some("two\nlines"));
}

#[tokio::test]
async fn a_new_stream_that_begins_at_the_old_position_is_reported() {
    let (name, service) = ("tests-same-position", Service::default());
    stream(name, Config::default()).await;
    send::<NatsBroker>(name, &events(1..6)).await;
    service.run_until(source(name), 5).await;
    stream(name, Config { max_messages: 3, ..Config::default() }).await;
    send::<NatsBroker>(name, &events(11..19)).await;
    service.run_until(source(name), 18).await;
    assert_eq!(service.jumps(), [(6, 1, 0), (1, 6, 5)]);
}

#[tokio::test]
async fn a_filtered_mirror_misses_nothing_and_is_read_again_when_it_is_replaced() {
    let (origin, name, service) = ("tests-origin", "tests-mirror", Service::default());
    let context = stream(origin, Config::default()).await;
    let subjects = vec![format!("{origin}.*")];
    context.update_stream(Config { name: origin.into(), subjects, ..Config::default() }).await.unwrap();
    for number in 1..4 {
        send::<NatsBroker>(&format!("{origin}.{}", number % 2), &events(number..number + 1)).await;
    }
    for (filter_subject, last, jumps) in
        [(Some(format!("{origin}.1")), 3, vec![]), (None, 2, vec![(4, 1, 0)])]
    {
        drop(context.delete_stream(name).await);
        let mirror = async_nats::jetstream::stream::Source {
            name: origin.into(),
            filter_subject,
            ..Default::default()
        };
        context
            .create_stream(Config { name: name.into(), mirror: Some(mirror), ..Config::default() })
            .await
            .unwrap();
        until("the mirror is complete", async || last_sequence(&context, name).await == 3).await;
        service.run_until(source(name), last).await;
        assert_eq!(service.jumps(), jumps);
    }
    assert_eq!(service.numbers(), [1, 3, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subject_can_be_mapped_to_that_of_a_stream() {
    let server = OwnServer::start_with("nats", vec![("OWN_SETTINGS", "mappings: { old: mapped }".into())]);
    NatsBroker::connect(&server.url).await.create("mapped").await;
    let mapped = publication(Nats::new(&server.url).unwrap(), "").to_each(|_| "old".into());
    outbox_tests::receiving::publish(mapped, &[numbered(1)]).await;
    assert_eq!(last_sequence(&jetstream(async_nats::connect(&server.url).await.unwrap()), "mapped").await, 1);
}
