//! Azure Service Bus, which no test can reach. They run against `tests/brokers/clients/service_bus/stand_in.py`.

mod faults;
mod scenarios;
mod token_function;

use outbox_amqp::{Amqp, Subscription};
use outbox_core::{
    OutboxEvent,
    consume::{Received, Source, SourceError},
    publish::Outgoing,
};
use outbox_tests::{events::OrderNumbered, foreign::python, wait::TIMEOUT};
use serde_json::Value;
use std::path::PathBuf;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
    sync::Mutex,
    time::timeout,
};

const QUEUE: &str = "outbox-queue";
const SESSIONS: &str = "outbox-sessions";
const TOPIC: &str = "outbox-topic";
const KEY: &str = "SharedAccessKeyName=all;SharedAccessKey=c3RhbmQtaW4ga2V5+/=";

struct StandIn {
    port: u16,
    pipes: Mutex<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
    _process: Child,
}

impl StandIn {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    async fn start_with(certificate_and_key: &[PathBuf]) -> Self {
        let mut process = python("service_bus/stand_in.py").args(certificate_and_key).spawn().unwrap();
        let (input, mut output) =
            (process.stdin.take().unwrap(), BufReader::new(process.stdout.take().unwrap()).lines());
        let port = output.next_line().await.unwrap().expect("the stand-in starts").parse().unwrap();
        Self { port, pipes: Mutex::new((input, output)), _process: process }
    }

    fn connection_string(&self, login: &str) -> String {
        format!("Endpoint=sb://127.0.0.1:{}/;{login};UseDevelopmentEmulator=true", self.port)
    }

    fn client(&self) -> Amqp {
        Amqp::service_bus(&self.connection_string(KEY)).unwrap().queue(QUEUE).queue(SESSIONS)
    }

    async fn command(&self, line: &str) -> Value {
        let (input, output) = &mut *self.pipes.lock().await;
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
        serde_json::from_str(&output.next_line().await.unwrap().unwrap()).unwrap()
    }

    async fn count(&self, what: &str) -> u64 {
        self.command("count").await[what].as_u64().unwrap_or_default()
    }
}

fn message(destination: &str, payload: impl Into<Vec<u8>>) -> Outgoing {
    let mut message = Outgoing::new(destination, OrderNumbered::NAME, payload);
    message.key = Some("order/1".to_owned());
    message
}

/// Receives and acknowledges messages, until one has this payload.
async fn take_until(source: &mut Subscription, last: &str) -> Vec<Received> {
    try_take_until(source, last).await.unwrap()
}

async fn try_take_until(source: &mut Subscription, last: &str) -> Result<Vec<Received>, SourceError> {
    let mut all: Vec<Received> = Vec::new();
    while all.last().is_none_or(|message| *message.payload != *last.as_bytes()) {
        all.extend(timeout(TIMEOUT, source.receive(500)).await.expect("a message arrives")?);
        source.acknowledge().await?;
    }
    Ok(all)
}
