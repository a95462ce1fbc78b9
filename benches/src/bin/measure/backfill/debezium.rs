//! Runs Debezium on a database of its own, and requests incremental snapshots through its signal table.

use super::table::{self, NAME_BYTES, execute};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use std::{
    net::TcpListener,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};
use tokio::time::sleep;
use url::Url;

const DATABASE: &str = "outbox_bench_debezium";

pub(super) const TOPIC: &str = "bench.public.accounts";

/// Ten times the default chunk, larger batches, and shorter pauses while the connector finds no changes.
pub(super) const TUNED: &str = "incremental.snapshot.chunk.size=10240
max.batch.size=8192
max.queue.size=32768
poll.interval.ms=10
producer.override.batch.size=262144";

/// The settings of both variants. Without a schema in each message, the messages are about as large as ours.
const SETTINGS: &str = "name=bench
connector.class=io.debezium.connector.postgresql.PostgresConnector
plugin.name=pgoutput
slot.name=outbox_bench
topic.prefix=bench
snapshot.mode=no_data
signal.data.collection=public.signals
topic.creation.default.partitions=1
topic.creation.default.replication.factor=1
key.converter=org.apache.kafka.connect.json.JsonConverter
key.converter.schemas.enable=false
value.converter=org.apache.kafka.connect.json.JsonConverter
value.converter.schemas.enable=false";

/// Overrides the options of the tests, which turn off the optimising compiler and keep the heap small.
const JAVA_OPTIONS: &str = "-XX:TieredStopAtLevel=4 -Xms1g -Xmx1g";

const START_TIMEOUT: Duration = Duration::from_mins(3);

pub(super) struct Debezium {
    db: DatabaseConnection,
    process: ConnectProcess,
}

impl Debezium {
    /// Creates a table with this many rows, and returns when the connector reads the write-ahead log.
    pub(super) async fn start(url: &str, brokers: &str, rows: i32, more_settings: &str) -> Self {
        let db = table::create(url, DATABASE, rows, NAME_BYTES).await;
        execute(&db, "CREATE TABLE signals (id varchar(64) PRIMARY KEY, type varchar(32), data text)").await;
        let url = Url::parse(url).expect("a URL");
        let login = format!(
            "database.hostname={}\ndatabase.port={}\ndatabase.user={}\ndatabase.password={}",
            url.host_str().expect("a host"),
            url.port().unwrap_or(5432),
            url.username(),
            url.password().unwrap_or_default()
        );
        let connector = format!("{SETTINGS}\n{login}\ndatabase.dbname={DATABASE}\n{more_settings}");
        let debezium = Self { db, process: ConnectProcess::start(brokers, &connector) };
        debezium
            .until_slot(
                "active AND active_pid IN (SELECT pid FROM pg_stat_replication WHERE state = 'streaming')",
            )
            .await;
        debezium
    }

    pub(super) async fn request_snapshot(&self) {
        let request = r#"{"data-collections": ["public.accounts"], "type": "incremental"}"#;
        let sql = format!("INSERT INTO signals VALUES (gen_random_uuid(), 'execute-snapshot', '{request}')");
        execute(&self.db, &sql).await;
    }

    /// Also drops the replication slot, for which the server would keep its log.
    pub(super) async fn stop(mut self) {
        self.process.stop();
        self.until_slot("NOT active").await;
        execute(&self.db, "SELECT pg_drop_replication_slot('outbox_bench')").await;
    }

    async fn until_slot(&self, condition: &str) {
        let sql =
            format!("SELECT 1 FROM pg_replication_slots WHERE slot_name = 'outbox_bench' AND {condition}");
        let (query, began) = (Statement::from_string(DbBackend::Postgres, sql), Instant::now());
        while self.db.query_one_raw(query.clone()).await.expect("a result").is_none() {
            assert!(
                began.elapsed() < START_TIMEOUT,
                "Debezium has no slot with {condition}; is wal_level logical?"
            );
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Kafka Connect, as `scripts/servers/own.sh` runs it. Dropping it ends the process and deletes its files.
struct ConnectProcess {
    port: u16,
    child: Option<Child>,
}

impl ConnectProcess {
    fn start(brokers: &str, connector: &str) -> Self {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let mut process = Self { port: free.expect("a free port").port(), child: None };
        let variables =
            [("CONNECTOR", connector), ("OUTBOX_TEST_KAFKA_URL", brokers), ("_JAVA_OPTIONS", JAVA_OPTIONS)];
        process.child = Some(process.script().envs(variables).stdout(Stdio::null()).spawn().expect("bash"));
        process
    }

    fn script(&self) -> Command {
        let mut command = Command::new("bash");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/servers/own.sh"));
        command.args(["debezium", &self.port.to_string()]);
        command.arg(std::env::temp_dir().join(format!("outbox-bench-debezium-{}", self.port)));
        command
    }

    fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(Command::new("kill").arg(child.id().to_string()).status());
            drop(child.wait());
        }
    }
}

impl Drop for ConnectProcess {
    fn drop(&mut self) {
        self.stop();
        drop(self.script().arg("remove").status());
    }
}
