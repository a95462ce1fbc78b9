//! Workers and consumers in processes of their own.

use crate::ledger::{Ledger, lock};
use outbox_benches::{OrderPlaced, connect};
use outbox_core::{HandlerError, MessageContext, RelayConfig, publish::Publication};
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_seaorm::StartOptions;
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

/// The options of all processes of a version. Its publication to NATS is independent, and that to Kafka isn't.
pub(crate) fn options(addresses: &Addresses, version: u32) -> StartOptions {
    let nats = Publication::new("chaos.nats", Nats::new(&addresses.nats).expect("an address").declare());
    let kafka = Publication::new("chaos.kafka", Kafka::new(&addresses.kafka).expect("an address").declare());
    let mut options = StartOptions::new().config(config()).router(|router| {
        router
            .publish(nats.event::<OrderPlaced>().to(TOPIC))
            .publish(kafka.event::<OrderPlaced>().to(TOPIC))
            .independent("chaos.nats")
    });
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
        options = options.router(|router| router.on(&format!("chaos.h{handler}"), handle));
    }
    options
}

/// Runs one of two workers until its input ends. Each has one publication and every second handler.
pub(crate) async fn run(addresses: &Addresses, version: u32, worker: usize) {
    let handlers = (1..=version).skip(worker).step_by(2).map(|handler| format!("chaos.h{handler}"));
    let ids = handlers.chain([["chaos.nats", "chaos.kafka"][worker].to_owned()]);
    let options =
        options(addresses, version).only_handlers(&format!("worker-{worker}"), ids).without_migration();
    let relay = options.start(&connect(&addresses.database).await).await.expect("a worker");
    println!("started");
    relay.shutdown_on(input_ends()).await.expect("a graceful stop");
}

/// Marks a process that runs the consumers. Versions of relays count from 1.
pub(crate) const CONSUMERS: u32 = 0;

/// A relay or the consumers, in another process.
pub(crate) struct Process {
    child: Child,
    pub(crate) version: u32,
    /// 0 or 1. Consumers ignore it.
    pub(crate) worker: usize,
}

impl Process {
    /// Starts it and waits until it works.
    pub(crate) async fn start(
        addresses: &Addresses,
        version: u32,
        worker: usize,
        ledger: &Arc<Mutex<Ledger>>,
    ) -> Self {
        let program = std::env::current_exe().expect("this program");
        let mut command = Command::new(program);
        command.args(["--process", &serde_json::to_string(addresses).expect("JSON"), &version.to_string()]);
        command.arg(worker.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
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
        Self { child, version, worker }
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
