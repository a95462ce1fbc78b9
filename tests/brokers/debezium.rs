//! Debezium publishes the outbox table with the configuration in `docs/debezium.md`, and other tables with its defaults.

use super::brokers::kafka::KafkaBroker;
use outbox_core::{
    Envelope, HandlerError, MessageContext, MessageId, OutboxEvent, OutboxOperator, OutboxRow, Relay, Router,
    State, Status,
    consume::{Consumer, FormatError, InboundStore, PositionChange, Positions, Received, Source},
    operate::PublishAgain,
    publish::Publication,
    testing::{Inspect, MemoryStore, TestRelay},
};
use outbox_kafka::Kafka;
use outbox_seaorm::{
    Outbox, SeaOrmStore,
    doctor::{DoctorOptions, examine},
    migrate,
};
use outbox_tests::{
    broker::Broker,
    database::{connect, count, unique_name},
    entities::{Order, create_tables},
    events::{OrderNumbered, OrderPlaced},
    own_server::OwnServer,
    running::Running,
    wait::{TIMEOUT, until},
};
use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use url::Url;

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.price-changed", version = 2, ordering = none)]
struct PriceChanged {
    cents: i64,
}

/// The only code block of the page in this language.
fn block(language: &str) -> String {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/debezium.md")).unwrap();
    let (_, rest) = page.split_once(&format!("```{language}\n")).expect("the page has such a block");
    rest.split_once("```").expect("the block ends").0.to_owned()
}

/// Starts Debezium with the page's configuration, for a server and topics of this test.
fn start_debezium(postgres: &OwnServer, topics: &str) -> OwnServer {
    let port = Url::parse(&postgres.url).unwrap().port().unwrap().to_string();
    let mut lines: Vec<_> = block("properties").lines().map(str::to_owned).collect();
    for (name, value) in [
        ("database.hostname", "127.0.0.1"),
        ("database.port", &port),
        ("database.dbname", "postgres"),
        ("topic.prefix", topics),
        ("transforms.outbox.route.topic.replacement", &format!("{topics}.$1")),
        ("heartbeat.interval.ms", "500"),
        // So that the last message is the last one that a consumer receives.
        ("topic.creation.default.partitions", "1"),
    ] {
        let line = lines.iter_mut().find(|line| line.starts_with(&format!("{name}=")));
        *line.unwrap_or_else(|| panic!("the page has no {name}")) = format!("{name}={value}");
    }
    // The publication leaves out updates, so they can't stop the connector.
    lines.push("transforms.outbox.table.op.invalid.behavior=fatal".to_owned());
    OwnServer::start_with("debezium", vec![("CONNECTOR", lines.join("\n"))])
}

async fn text(db: &DatabaseConnection, sql: &str) -> String {
    let row = db.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap();
    row.unwrap().try_get_by_index(0).unwrap()
}

/// Saves events with and without an aggregate, a key and headers.
async fn save_events(db: &DatabaseConnection) {
    for code in ["a", "b"] {
        let mut order = Order::place(code);
        for number in 1..=3 {
            order.number(number);
            order.save(db).await.unwrap();
        }
    }
    let mut event = Envelope::new(&PriceChanged { cents: 5 }).unwrap().with_header("tenant", "\"Ä\"");
    event.correlation_id = Some("conversation".to_owned());
    event.causation_id = Some(MessageId::new());
    let tx = db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, &[event]).await.unwrap();
    tx.commit().await.unwrap();
}

/// Receives the first messages of a topic, as soon as it exists.
async fn receive(topic: &str, messages: usize) -> Vec<Received> {
    let mut source = Kafka::new(&KafkaBroker::url()).unwrap().subscribe(topic, [topic]);
    let mut received = Vec::new();
    let receiving = async {
        while source.connect(&Positions::new()).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
        while received.len() < messages {
            received.extend(source.receive(messages).await.unwrap());
        }
        source.disconnect().await;
    };
    timeout(TIMEOUT, receiving).await.expect("the messages arrive in time");
    received
}

/// The messages have the keys, the payloads and the order of the rows, and contain everything that a consumer needs.
fn assert_published(rows: &[OutboxRow], messages: &[Received]) {
    assert_eq!(messages.len(), rows.len());
    for (row, message) in rows.iter().zip(messages) {
        let stored = &row.envelope;
        let payload = str::from_utf8(&message.payload).unwrap();
        assert_eq!((payload, &message.key), (&*stored.payload, &stored.ordering_key));
        let attributes = ["ce_specversion", "ce_type", "ce_source", "content-type"];
        let expected = ["1.0", &*stored.event_type, "/shop", "application/json"];
        assert_eq!(attributes.map(|name| message.header(name).unwrap()), expected);
        let mut read = message.event().unwrap();
        assert_eq!(read.headers.remove("ce_source").as_deref(), Some("/shop"));
        assert_eq!(read.headers.remove("outbox-relayed-by").as_deref(), Some("debezium"));
        assert!(read == *stored, "{read:?} isn't {stored:?}");
    }
}

/// The doctor's finding about replication slots, with its fix.
async fn slot_finding(store: &SeaOrmStore, bytes: u64) -> Option<(String, String)> {
    let mut options = DoctorOptions::default();
    options.bytes = bytes;
    let findings = examine(store, &options).await.unwrap().findings;
    let finding = findings.into_iter().find(|finding| finding.code == "replication-slot");
    finding.map(|finding| (finding.what, finding.fix))
}

/// A relay with a publication sends the same messages again.
async fn publish_again(store: &SeaOrmStore, topic: &str, events: usize) {
    let kafka = Kafka::new(&KafkaBroker::url()).unwrap();
    let publication = Publication::new("tests.publish", kafka).events("orders.*").to(topic);
    let router = Router::builder().publish(publication).build().unwrap();
    let relay = Running::start(Relay::new(store.clone(), router));
    let again = PublishAgain::new("tests.publish", chrono::DateTime::UNIX_EPOCH);
    until("the relay has announced its publication", || async {
        store.publish_again(&again, "ann", None).await.is_ok_and(|count| count == events as u64)
    })
    .await;
    assert_eq!(receive(topic, 2 * events).await.len(), 2 * events);
    relay.stop().await;
}

/// Handles all events until the last one of the topic, and returns their ids.
async fn handle_until(last: MessageId, topic: &str) -> Vec<MessageId> {
    let (store, handled) = (MemoryStore::default(), Arc::<Mutex<Vec<MessageId>>>::default());
    let record = {
        let handled = handled.clone();
        move |cx: MessageContext| {
            handled.lock().unwrap().push(cx.message_id());
            async { Ok::<(), HandlerError>(()) }
        }
    };
    let router = Router::builder().on_any("tests.record", "orders.*", record).build().unwrap();
    let source = Kafka::new(&KafkaBroker::url()).unwrap().subscribe(&format!("{topic}.mail"), [topic]);
    let consumer = Running::consume(Consumer::new(source, store.clone(), router));
    until("all are handled", || async {
        let rows = store.rows();
        rows.iter().any(|row| row.envelope.message_id == last)
            && rows.iter().all(|row| row.status == Status::Dispatched)
    })
    .await;
    consumer.stop().await;
    let mut handled = handled.lock().unwrap().clone();
    handled.sort_unstable();
    handled
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debezium_publishes_the_outbox_with_the_configuration_of_the_docs() {
    // Replication slots concern a whole server, and other servers may have another `wal_level`.
    let postgres = OwnServer::start("postgres");
    let db = connect(&postgres.url, 5).await;
    migrate(&db).await.unwrap();
    create_tables(&db).await.unwrap();
    db.execute_unprepared(&block("sql")).await.unwrap();
    let store = SeaOrmStore::new(db.clone());
    let topics = format!("{}_{}", unique_name("publish::debezium"), fastrand::u32(..));
    let mut debezium = start_debezium(&postgres, &topics);
    until("Debezium reads the log", || async {
        count(&db, "pg_stat_replication WHERE state = 'streaming'").await.unwrap() == 1
    })
    .await;
    assert!(slot_finding(&store, 0).await.unwrap().0.contains("bytes of the write-ahead log"));
    assert_eq!(slot_finding(&store, DoctorOptions::default().bytes).await, None);

    save_events(&db).await;
    let rows = store.all_rows().await.unwrap();
    let topic = format!("{topics}.orders");
    assert_published(&rows, &receive(&topic, rows.len()).await);

    // Other tables change, and no event is saved.
    db.execute_unprepared("CREATE TABLE visits AS SELECT generate_series(1, 10000) AS id").await.unwrap();
    let written = text(&db, "SELECT CAST(pg_current_wal_lsn() AS text)").await;

    let ignoring =
        Router::builder().ignore::<OrderPlaced>().ignore::<OrderNumbered>().ignore::<PriceChanged>().build();
    TestRelay::new(store.clone(), ignoring.unwrap()).drain().await.assert_all_dispatched();
    publish_again(&store, &topic, rows.len()).await;
    until("Debezium has confirmed what it has read", || async {
        count(&db, &format!("pg_replication_slots WHERE confirmed_flush_lsn >= '{written}'")).await.unwrap()
            == 1
    })
    .await;

    let mut order = Order::place("last");
    order.save(&db).await.unwrap();
    let mut saved: Vec<_> =
        store.all_rows().await.unwrap().iter().map(|row| row.envelope.message_id).collect();
    let last = *saved.last().unwrap();
    saved.sort_unstable();
    assert_eq!(handle_until(last, &topic).await, saved, "each event once");

    debezium.stop();
    until("the slot has no reader", || async {
        slot_finding(&store, u64::MAX).await.is_some_and(|(what, _)| what.ends_with("has no reader"))
    })
    .await;
    let (_, fix) = slot_finding(&store, u64::MAX).await.unwrap();
    db.execute_unprepared(fix.split('`').nth(1).unwrap()).await.unwrap();
    assert_eq!(slot_finding(&store, 0).await, None);
    let broker = KafkaBroker::connect(&KafkaBroker::url()).await;
    for topic in [topic, format!("__debezium-heartbeat.{topics}")] {
        broker.delete(&topic).await;
    }
}

/// Starts a connector with Debezium's defaults, except for `settings`.
fn start_with_defaults(postgres: &OwnServer, topics: &str, settings: &str) -> OwnServer {
    let url = Url::parse(&postgres.url).unwrap();
    let connector = format!(
        "name=crm\nconnector.class=io.debezium.connector.postgresql.PostgresConnector\nplugin.name=pgoutput
        database.hostname=127.0.0.1\ndatabase.port={}\ndatabase.dbname=postgres\ndatabase.user=postgres\ndatabase.password={}
        topic.prefix={topics}\ntopic.creation.default.partitions=1\ntopic.creation.default.replication.factor=1\n{settings}",
        url.port().unwrap(),
        url.password().unwrap_or_default()
    );
    OwnServer::start_with("debezium", vec![("CONNECTOR", connector)])
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "crm.row-changed", version = 1, ordering = none)]
struct RowChanged {
    after: Option<OrderNumbered>,
}

/// Lets a consumer handle the first messages of each topic, twice, and returns the numbers in the handled events.
async fn handled_numbers(
    topics: &[(String, usize)],
    reader: fn(&Received) -> Result<Option<Envelope>, FormatError>,
) -> Vec<Option<u32>> {
    let (store, numbers) = (MemoryStore::default(), Arc::<Mutex<Vec<Option<u32>>>>::default());
    for (topic, count) in topics {
        let messages = receive(topic, *count).await;
        let events: Vec<_> = messages.iter().filter_map(|message| reader(message).unwrap()).collect();
        for _ in 0..2 {
            store.store_received(topic, &events, &PositionChange::default()).await.unwrap();
        }
    }
    let record = async |event: RowChanged, State(numbers): State<Arc<Mutex<Vec<Option<u32>>>>>| {
        numbers.lock().unwrap().push(event.after.map(|row| row.number));
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().state(numbers.clone()).on("tests.record", record).build().unwrap();
    TestRelay::new(store, router).drain().await.assert_all_dispatched();
    let mut numbers = numbers.lock().unwrap().clone();
    numbers.sort_unstable();
    numbers
}

/// One id stands for all rows of the snapshot, for those of a `COPY`, and for both events of a changed key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_change_from_the_cloud_events_converter_is_handled_with_its_values() {
    let postgres = OwnServer::start("postgres");
    let db = connect(&postgres.url, 1).await;
    let tables = "CREATE TABLE customers (number int PRIMARY KEY); INSERT INTO customers SELECT generate_series(1, 24);
        CREATE TABLE visits (number int); INSERT INTO visits VALUES (1), (1)";
    db.execute_unprepared(tables).await.unwrap();
    let topics = format!("{}_{}", unique_name("debezium::converter"), fastrand::u32(..));
    let converter = "value.converter=io.debezium.converters.CloudEventsConverter";
    let _debezium = start_with_defaults(&postgres, &topics, converter);
    until("Debezium reads the log", || async {
        count(&db, "pg_stat_replication WHERE state = 'streaming'").await.unwrap() == 1
    })
    .await;
    db.execute_unprepared("COPY customers FROM PROGRAM 'seq 25 27'").await.unwrap();
    db.execute_unprepared("UPDATE customers SET number = 28 WHERE number = 1").await.unwrap();
    let reader = |message: &Received| {
        if message.is_tombstone() {
            return Ok(None);
        }
        let mut event = message.event()?;
        event.event_type = RowChanged::EVENT_TYPE.into();
        Ok(Some(event))
    };
    let topics = [(format!("{topics}.public.customers"), 30), (format!("{topics}.public.visits"), 2)];
    let expected: Vec<_> = [None, Some(1), Some(1)].into_iter().chain((1..=28).map(Some)).collect();
    assert_eq!(handled_numbers(&topics, reader).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_payload_from_the_outbox_router_is_read_without_schemas() {
    let postgres = OwnServer::start("postgres");
    let table = r#"CREATE TABLE events (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, payload jsonb);
        INSERT INTO events VALUES (gen_random_uuid(), 'customer', '7', '{"after": {"number": 7}}')"#;
    connect(&postgres.url, 1).await.execute_unprepared(table).await.unwrap();
    let topic = format!("{}_{}", unique_name("debezium::router"), fastrand::u32(..));
    let settings = format!(
        "transforms=outbox\ntransforms.outbox.type=io.debezium.transforms.outbox.EventRouter
        transforms.outbox.route.topic.replacement={topic}
        value.converter=org.apache.kafka.connect.json.JsonConverter\nvalue.converter.schemas.enable=false"
    );
    let _debezium = start_with_defaults(&postgres, &topic, &settings);
    let reader = |message: &Received| message.as_event(&RowChanged::NAME).map(Some);
    assert_eq!(handled_numbers(&[(topic, 1)], reader).await, [Some(7)]);
}
