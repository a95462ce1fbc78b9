//! Subscriptions and consumer groups that get another name, or another database.

use super::{
    brokers::{kafka::KafkaBroker, nats::NatsBroker},
    conformance::with_destination,
    kafka::{offset, tool, topic},
};
use outbox_core::{
    HealthStatus,
    consume::{Positions, Source, SourceError},
};
use outbox_kafka::{Kafka, Subscription};
use outbox_tests::{
    broker::Broker,
    foreign::{events, send},
    receiving::Service,
    running::Running,
    wait::until,
};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer},
};
use std::{collections::BTreeSet, time::Duration};

fn member(group: &str, topic: &str) -> Subscription {
    Kafka::new(&KafkaBroker::url()).unwrap().subscribe(&format!("{topic}-{group}"), [topic])
}

/// Commits offsets without metadata, as `kafka-consumer-groups --reset-offsets` does.
async fn reset(group: &str, topic: &str, offsets: &TopicPartitionList) {
    let tool = tool(&format!("{topic}-{group}"));
    until("the offsets are reset", async || tool.commit(offsets, CommitMode::Sync).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_subscription_of_nats_needs_its_former_name_after_a_purge() {
    with_destination::<NatsBroker>("groups::renamed", async |_, stream| {
        let (nats, service) = (NatsBroker::publisher(&NatsBroker::url()), Service::default());
        send::<NatsBroker>(stream, &events(0..5)).await;
        service.run_until(nats.subscribe("old", stream), 4).await;
        service.purge().await;
        let refusal = service.refusal(nats.subscribe("new", stream)).await;
        assert!(refusal.contains("renamed-subscription:new"), "{refusal}");
        send::<NatsBroker>(stream, &events(5..6)).await;
        service.run_until(nats.subscribe("new", stream).formerly("old"), 5).await;
        assert_eq!((service.numbers(), service.jumps()), ((0..6).collect(), vec![]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_group_of_kafka_needs_its_former_name_or_offsets_after_a_purge() {
    let (_, topic) = topic("groups::renamed", 1, &[]).await;
    let service = Service::default();
    let receive = async |source, number| {
        send::<KafkaBroker>(&topic, &events(number..number + 1)).await;
        service.run_until(source, number).await;
        service.purge().await;
    };
    receive(member("old", &topic), 0).await;
    let refusal = service.refusal(member("new", &topic)).await;
    assert!(refusal.contains("renamed-subscription:"), "{refusal}");
    receive(member("new", &topic).formerly(&format!("{topic}-old")), 1).await;
    reset("moved", &topic, &offset(&topic, 2)).await;
    receive(member("moved", &topic), 2).await;
    assert_eq!((service.numbers(), service.jumps()), (vec![0, 1, 2], vec![]));
}

/// The database has the offsets of a former group after Kafka has deleted them, but it can lag behind the group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_group_continues_at_the_later_offset_of_its_database_and_kafka() {
    let (_, topic) = topic("groups::copied", 1, &[]).await;
    send::<KafkaBroker>(&topic, &events(0..4)).await;
    reset("ahead", &topic, &offset(&topic, 3)).await;
    reset("behind", &topic, &offset(&topic, 1)).await;
    for (group, first) in [("expired", 2), ("ahead", 3), ("behind", 2)] {
        let former = format!("{topic}-{group}");
        let service = Service::at(&former, [(format!("{topic}/0"), 2)].into()).await;
        service.run_until(member(&format!("{group}-new"), &topic).formerly(&former), 3).await;
        assert_eq!((service.numbers(), service.jumps()), ((first..4).collect(), vec![]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_belongs_to_one_database_until_its_offsets_are_reset() {
    let (_, topic) = topic("groups::databases", 1, &[]).await;
    let [first, second] = [Service::default(), Service::default()];
    send::<KafkaBroker>(&topic, &events(0..2)).await;
    first.run_until(member("mail", &topic), 1).await;
    send::<KafkaBroker>(&topic, &events(2..3)).await;
    let refusal = second.refusal(member("mail", &topic)).await;
    assert!(refusal.contains("another database") && refusal.contains("--reset-offsets"), "{refusal}");
    reset("mail", &topic, &offset(&topic, 2)).await;
    second.run_until(member("mail", &topic), 2).await;
    assert_eq!([first.numbers(), second.numbers()], [vec![0, 1], vec![2]]);
}

/// Otherwise both would store messages before either has committed an offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_marks_all_partitions_before_its_first_message() {
    let (_, topic) = topic("groups::marks", 3, &[]).await;
    let mut first = member("mail", &topic);
    first.set_database(1);
    first.connect(&Positions::new()).await.unwrap();
    let mut second = member("mail", &topic);
    second.set_database(2);
    let refusal = second.connect(&Positions::new()).await.unwrap_err();
    assert!(matches!(refusal, SourceError::Rejected(_)), "{refusal}");
    first.disconnect().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_leaves_a_group_that_has_another_database() {
    let (_, topic) = topic("groups::leaves", 2, &[]).await;
    let service = Service::default();
    let consumer = service.consumer(member("mail", &topic));
    let (health, consumer) = (consumer.health(), Running::consume(consumer));
    send::<KafkaBroker>(&topic, &events(0..1)).await;
    service.until(0).await;

    let other = tool(&format!("{topic}-mail"));
    other.subscribe(&[&topic]).unwrap();
    let assigned = |count| {
        drop(other.poll(Duration::from_millis(10)));
        Some(other.assignment().unwrap()).filter(|assigned| assigned.count() == count)
    };
    until("the member has failed", async || {
        if let Some(mut own) = assigned(1) {
            own.set_all_offsets(Offset::Offset(0)).unwrap();
            own.elements()[0].set_metadata("outbox-database=1");
            drop(other.commit(&own, CommitMode::Sync));
        }
        matches!(health.status(), HealthStatus::Failing { error, .. } if error.contains("another database"))
    })
    .await;
    until("it has left the group", async || assigned(2).is_some()).await;
    consumer.stop().await;
}

/// The group has no offset for the second partition, as if that partition had just been added.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_group_that_has_never_read_a_topic_starts_over() {
    let (_, topic) = topic("groups::added", 2, &[]).await;
    reset("mail", &topic, &offset(&topic, 0)).await;
    let second = BTreeSet::from([format!("{topic}/1")]);
    assert_eq!(member("mail", &topic).starting_over(second.clone()).await.unwrap(), BTreeSet::new());
    assert_eq!(member("new", &topic).starting_over(second.clone()).await.unwrap(), second);
}
