//! Consumers whose database goes back, as after a restore or a failover to an asynchronous replica.

use super::{
    brokers::{kafka::KafkaBroker, nats::NatsBroker},
    conformance::with_destination,
    kafka::{offset, tool, topic},
};
use outbox_core::{
    Envelope, RelayConfig, Retention,
    consume::{InboundStore, PositionChange, Positions, Source},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    broker::Broker,
    database::{Backend, TestDatabase, unique_name},
    events::OrderNumbered,
    for_each_database,
    receiving::{Service, numbered, publication, publish},
    running::fast,
    wait::{TIMEOUT, until},
};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer},
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use std::{ops::Range, time::Duration};

for_each_database! {
    kafka_repeats_what_the_database_has_lost,
    nats_repeats_what_the_database_has_lost,
}

/// A service that has the tables of a test's database.
struct Tables<'a> {
    database: &'a TestDatabase,
    service: Service<SeaOrmStore>,
}

impl<'a> Tables<'a> {
    fn new(database: &'a TestDatabase) -> Self {
        Self { database, service: Service::on(SeaOrmStore::new(database.db.clone())) }
    }

    /// Copies the positions and the ids of the rows and records.
    async fn back_up(&self) {
        self.run(&[
            "DROP TABLE IF EXISTS kept_positions",
            "DROP TABLE IF EXISTS kept_ids",
            "CREATE TABLE kept_positions AS SELECT kind, name, value, updated_at FROM outbox_control WHERE kind = 'position'",
            "CREATE TABLE kept_ids AS SELECT message_id FROM outbox UNION SELECT message_id FROM outbox_inbox",
        ])
        .await;
    }

    /// Goes back to the backup, and returns the number of calls until then.
    async fn restore(&self) -> usize {
        let calls = self.service.numbers().len();
        self.run(&[
            "DELETE FROM outbox_control WHERE kind = 'position'",
            "INSERT INTO outbox_control (kind, name, value, updated_at) SELECT * FROM kept_positions",
            "DELETE FROM outbox WHERE message_id NOT IN (SELECT message_id FROM kept_ids)",
            "DELETE FROM outbox_inbox WHERE message_id NOT IN (SELECT message_id FROM kept_ids)",
        ])
        .await;
        calls
    }

    async fn run(&self, statements: &[&str]) {
        let run = async || {
            let tx = self.database.db.begin().await?;
            for statement in statements {
                tx.execute_unprepared(statement).await?;
            }
            tx.commit().await
        };
        // The transaction can conflict with the consumer's transactions.
        until("the statements have run", async || run().await.is_ok()).await;
    }

    /// Waits until exactly these events were handled after the first `calls`.
    async fn expect(&self, calls: usize, numbers: Range<u32>) {
        let is_done = async || {
            self.service.numbers().len() >= calls + numbers.len()
                && self.service.store.unfinished(1).await.unwrap() == 0
        };
        until(&format!("the events {numbers:?} are handled"), is_done).await;
        let mut handled = self.service.numbers().split_off(calls);
        handled.sort_unstable();
        assert_eq!(handled, Vec::from_iter(numbers));
        assert_eq!(self.database.count("outbox WHERE status = 'dead'").await, 0);
    }

    /// Sends events, each with a key of its own, and waits until they are handled.
    async fn receive<B: Broker>(&self, destination: &str, numbers: Range<u32>) {
        let calls = self.service.numbers().len();
        send::<B>(destination, numbers.clone()).await;
        self.expect(calls, numbers).await;
    }
}

async fn send<B: Broker>(destination: &str, numbers: Range<u32>) {
    let event = |number: u32| {
        Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &number.to_string())
    };
    publish(publication(B::publisher(&B::url()), destination), &Vec::from_iter(numbers.map(event))).await;
}

/// The database goes back while the consumer is stopped, while it is idle, and just before further messages.
async fn lost_events_come_again<B: Broker>(tables: &Tables<'_>, destination: &str) {
    let start = || tables.service.start(B::source(&B::url(), destination));
    let consumer = start();
    tables.receive::<B>(destination, 0..5).await;
    consumer.stop().await;
    tables.back_up().await;
    let consumer = start();
    tables.receive::<B>(destination, 5..10).await;
    consumer.stop().await;

    let calls = tables.restore().await;
    send::<B>(destination, 10..11).await;
    let consumer = start();
    tables.expect(calls, 5..11).await;
    tables.expect(tables.restore().await, 5..11).await;
    let calls = tables.restore().await;
    send::<B>(destination, 11..12).await;
    tables.expect(calls, 5..12).await;
    consumer.stop().await;
}

async fn kafka_repeats_what_the_database_has_lost(database: &TestDatabase) {
    let test = format!("restores::kafka::{:?}", database.backend).to_lowercase();
    let (broker, topic) = topic(&test, 3, &[]).await;
    Box::pin(lost_events_come_again::<KafkaBroker>(&Tables::new(database), &topic)).await;
    broker.delete(&topic).await;
}

async fn nats_repeats_what_the_database_has_lost(database: &TestDatabase) {
    let test = format!("restores::nats::{:?}", database.backend).to_lowercase();
    let run = async |_: &NatsBroker, stream: &str| {
        lost_events_come_again::<NatsBroker>(&Tables::new(database), stream).await;
    };
    Box::pin(with_destination(&test, run)).await;
}

/// Two instances with zero retention lose their messages. Then one of them stops, and the other one repeats nothing.
async fn two_instances_without_rows<B: Broker>(_: &B, destination: &str) {
    let database = TestDatabase::ready(Backend::Sqlite, &format!("restores::two::{}", B::NAME)).await;
    let tables = Tables::new(&database);
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let start = || {
        let config = RelayConfig { retention, ..fast() };
        let consumer = tables.service.consumer(B::source(&B::url(), destination));
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let run = consumer.relay(|relay| relay.with_config(config)).run(async { drop(stopped.await) });
        (stop, tokio::spawn(run))
    };
    let instances = [start(), start()];
    tables.receive::<B>(destination, 0..10).await;
    tables.back_up().await;
    tables.receive::<B>(destination, 10..30).await;
    tables.expect(tables.restore().await, 10..30).await;
    for (first, (stop, running)) in [30, 40].into_iter().zip(instances) {
        tables.receive::<B>(destination, first..first + 10).await;
        drop(stop);
        running.await.unwrap().unwrap();
    }
    assert_eq!((tables.service.numbers().len(), database.count("outbox").await), (70, 0));
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_of_kafka_with_zero_retention_get_their_lost_events() {
    with_destination::<KafkaBroker>("restores::two", two_instances_without_rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_instances_of_nats_with_zero_retention_get_their_lost_events() {
    with_destination::<NatsBroker>("restores::two", two_instances_without_rows).await;
}

fn member(topic: &str) -> impl Source + use<> {
    KafkaBroker::source(&KafkaBroker::url(), topic)
}

/// Returns the offset of the topic's only partition in the group of the same name, with its metadata.
fn committed(topic: &str) -> (Offset, String) {
    let list = tool(topic).committed_offsets(offset(topic, 0), TIMEOUT).unwrap();
    let element = &list.elements()[0];
    (element.offset(), element.metadata().to_owned())
}

async fn commit(topic: &str, offsets: &TopicPartitionList) {
    let tool = tool(topic);
    until("the offset is committed", async || tool.commit(offsets, CommitMode::Sync).is_ok()).await;
}

/// Sends events, and runs a member until it has handled and committed them.
async fn receive(service: &Service, topic: &str, numbers: Range<u32>) {
    publish(
        publication(KafkaBroker::publisher(&KafkaBroker::url()), topic),
        &Vec::from_iter(numbers.clone().map(numbered)),
    )
    .await;
    let consumer = service.start(member(topic));
    service.until(numbers.end - 1).await;
    until("they are committed", async || committed(topic).0 == Offset::Offset(numbers.end.into())).await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_of_a_member_repeats_no_purged_event() {
    let (_, topic) = topic("restores::crash", 1, &[]).await;
    let service = Service::default();
    let consumer = service.consumer(member(&topic)).relay(|relay| relay.with_config(fast()));
    let running = tokio::spawn(consumer.run(std::future::pending()));
    for number in 0..3 {
        send::<KafkaBroker>(&topic, number..number + 1).await;
        service.until(number).await;
    }
    until("they are committed", async || committed(&topic).0 == Offset::Offset(3)).await;
    running.abort();
    service.purge().await;
    receive(&service, &topic, 3..4).await;
    assert_eq!((service.numbers(), service.jumps()), (vec![0, 1, 2, 3], vec![]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forward_reset_stands_also_if_the_database_goes_back_afterwards() {
    let (_, topic) = topic("restores::forward", 1, &[]).await;
    let database = TestDatabase::ready(Backend::Sqlite, "restores::forward").await;
    let tables = Tables::new(&database);
    let consumer = tables.service.start(member(&topic));
    tables.receive::<KafkaBroker>(&topic, 0..2).await;
    consumer.stop().await;
    send::<KafkaBroker>(&topic, 2..5).await;
    commit(&topic, &offset(&topic, 5)).await;

    let consumer = tables.service.start(member(&topic));
    until("the member has taken the offset", async || committed(&topic).1.contains('+')).await;
    tables.back_up().await;
    tables.receive::<KafkaBroker>(&topic, 5..7).await;
    tables.expect(tables.restore().await, 5..7).await;
    consumer.stop().await;
    database.drop().await;
}

/// A member of 0.2.0 commits the id of its database without a sign. It writes its positions up to ten seconds late, under the
/// partition's plain name, even if another member has the partition by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_late_positions_of_an_older_member_repeat_no_purged_event() {
    let (_, topic) = topic("restores::older", 1, &[]).await;
    let service = Service::default();
    let write_late = async |next| {
        let from = service.store.positions(&topic).await.unwrap();
        let change = PositionChange { from, to: Positions::from([(format!("{topic}/0"), next)]) };
        service.store.store_received(&topic, &[], &change).await.unwrap().unwrap();
    };
    receive(&service, &topic, 0..2).await;
    let id = service.store.positions("outbox.database").await.unwrap()["id"];
    let read_by_older = committed(&topic).1.strip_prefix("outbox-database=").unwrap().parse::<u64>();
    assert_eq!(read_by_older, Ok(id), "it still refuses another database");

    // The older member handles three events, which are purged, and crashes before it has written its last position.
    send::<KafkaBroker>(&topic, 2..5).await;
    write_late(3).await;
    let offsets = offset(&topic, 5);
    offsets.elements()[0].set_metadata(format!("outbox-database={id}"));
    commit(&topic, &offsets).await;
    receive(&service, &topic, 5..7).await;
    service.purge().await;
    write_late(5).await;
    receive(&service, &topic, 7..8).await;
    assert_eq!((service.numbers(), service.jumps()), (vec![0, 1, 5, 6, 7], vec![]));
}

/// Offsets keep their metadata when a cluster is restored, or mirrored to another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_that_is_ahead_of_a_restored_topic_skips_no_message() {
    let (broker, topic) = topic("restores::topic", 1, &[]).await;
    let service = Service::default();
    receive(&service, &topic, 0..3).await;
    let offsets = offset(&topic, 0);
    offsets.elements()[0].set_metadata(committed(&topic).1);
    broker.delete(&topic).await;
    broker.create_with(&topic, 1, &[]).await;
    commit(&topic, &offsets).await;
    publish(
        publication(KafkaBroker::publisher(&KafkaBroker::url()), &topic),
        &Vec::from_iter((3..8).map(numbered)),
    )
    .await;
    service.run_until(member(&topic), 7).await;
    assert_eq!((service.numbers(), service.jumps()), ((0..8).collect(), vec![(3, 0, 0)]));
}

/// The name of the group alone would exceed the column of a position's name on MySQL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_a_long_name_gets_exactly_its_lost_events() {
    let topic = format!("{:x<210}", unique_name("restores::long"));
    let database = TestDatabase::ready(Backend::MySql, "restores::long").await;
    let tables = Tables::new(&database);
    let broker = KafkaBroker::connect(&KafkaBroker::url()).await;
    broker.delete(&topic).await;
    broker.create_with(&topic, 1, &[]).await;
    let consumer = tables.service.start(member(&topic));
    tables.receive::<KafkaBroker>(&topic, 0..2).await;
    tables.service.purge().await;
    tables.back_up().await;
    tables.receive::<KafkaBroker>(&topic, 2..4).await;
    tables.expect(tables.restore().await, 2..4).await;
    consumer.stop().await;
    database.drop().await;
}
