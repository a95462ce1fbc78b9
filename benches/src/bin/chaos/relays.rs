//! Relays and consumers in processes of their own.

use crate::ledger::{Ledger, lock};
use outbox_benches::{OrderPlaced, connect};
use outbox_core::{HandlerError, MessageContext, Relay, RelayConfig, Router, publish::Publication};
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_seaorm::SeaOrmStore;
use serde::{Deserialize, Serialize};
use std::{
    path::PathBuf,
    process::Stdio,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    process::{Child, Command},
    sync::oneshot,
    time::sleep,
};

/// The topic and the subject.
pub(crate) const TOPIC: &str = "chaos";

/// What a process needs to know.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(crate) database: String,
    pub(crate) nats: String,
    pub(crate) kafka: String,
    /// The file with the number of the handler that fails now.
    pub(crate) failing: PathBuf,
}

pub(crate) fn config() -> RelayConfig {
    RelayConfig { lease: Duration::from_secs(10), ..RelayConfig::default() }
}

pub(crate) async fn input_ends() {
    drop(tokio::io::stdin().read_to_end(&mut Vec::new()).await);
}

/// Runs a relay until its input ends. Its publication to NATS is independent, and that to Kafka isn't.
pub(crate) async fn run(addresses: &Addresses, version: u32) {
    let nats = Publication::new("chaos.nats", Nats::new(&addresses.nats).expect("an address").declare());
    let kafka = Publication::new("chaos.kafka", Kafka::new(&addresses.kafka).expect("an address").declare());
    let mut router = Router::builder()
        .publish(nats.event::<OrderPlaced>().to(TOPIC))
        .publish(kafka.event::<OrderPlaced>().to(TOPIC))
        .independent("chaos.nats");
    for handler in 1..=version {
        let failing = addresses.failing.clone();
        let handle = move |order: OrderPlaced, cx: MessageContext| {
            let fails = std::fs::read_to_string(&failing).is_ok_and(|failing| failing == handler.to_string());
            async move {
                sleep(Duration::from_millis(fastrand::u64(1..20))).await;
                if fails {
                    return Err(HandlerError::transient("the service is down"));
                }
                println!("{handler} {} {}", order.order_id, cx.message_id());
                Ok(())
            }
        };
        router = router.on(&format!("chaos.h{handler}"), handle);
    }
    let store = SeaOrmStore::new(connect(&addresses.database).await);
    let relay = Relay::new(store, router.build().expect("a router")).with_config(config());
    let health = relay.health();
    tokio::spawn(async move {
        while !health.is_healthy() {
            sleep(Duration::from_millis(10)).await;
        }
        println!("started");
    });
    relay.run(input_ends()).await.expect("a relay");
}

/// Marks a process that runs the consumers. Versions of relays count from 1.
pub(crate) const CONSUMERS: u32 = 0;

/// A relay or the consumers, in another process.
pub(crate) struct Process {
    child: Child,
    pub(crate) version: u32,
}

impl Process {
    /// Starts it and waits until it works.
    pub(crate) async fn start(addresses: &Addresses, version: u32, ledger: &Arc<Mutex<Ledger>>) -> Self {
        let program = std::env::current_exe().expect("this program");
        let mut command = Command::new(program);
        command.args(["--process", &serde_json::to_string(addresses).expect("JSON"), &version.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("a process");
        let mut lines = BufReader::new(child.stdout.take().expect("its output")).lines();
        let (started, is_started) = oneshot::channel::<()>();
        let ledger = ledger.clone();
        tokio::spawn(async move {
            let mut started = Some(started);
            while let Ok(Some(line)) = lines.next_line().await {
                if line == "started" {
                    let mut ledger = lock(&ledger);
                    ledger.version = ledger.version.max(version);
                    drop(started.take());
                } else {
                    lock(&ledger).called(&line);
                }
            }
        });
        drop(is_started.await);
        Self { child, version }
    }

    pub(crate) async fn kill(mut self) {
        assert!(matches!(self.child.try_wait(), Ok(None)), "version {} has ended by itself", self.version);
        self.child.kill().await.expect("a process that can be killed");
    }

    /// Stops it gracefully.
    pub(crate) async fn stop(mut self) {
        drop(self.child.stdin.take());
        assert!(self.child.wait().await.expect("an end").success(), "version {} has failed", self.version);
    }
}
