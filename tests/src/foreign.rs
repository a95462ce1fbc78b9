//! Another program on the other side of a broker: `tests/brokers/clients/client.py`.

use crate::broker::Broker;
use serde_json::{Value, json};
use std::{
    ops::Range,
    process::{Command, Stdio},
    sync::LazyLock,
};
use tokio::io::AsyncWriteExt;

static PYTHON: LazyLock<String> = LazyLock::new(|| {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/servers/python.sh");
    let output = Command::new("bash").arg(script).output().unwrap();
    assert!(
        output.status.success(),
        "the tests need Python 3.15 with venv: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
});

/// The command for a program in `tests/brokers/clients`, with pipes for its input and output.
pub fn python(program: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(&*PYTHON);
    command.arg("-B").arg(format!("{}/brokers/clients/{program}", env!("CARGO_MANIFEST_DIR")));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

async fn run<B: Broker>(url: &str, destination: &str, request: Value) -> Vec<Value> {
    answer(python(B::CLIENT).args([B::NAME, url, destination]), request).await
}

/// Runs a program that reads a request, and prints a list.
pub async fn answer(command: &mut tokio::process::Command, request: Value) -> Vec<Value> {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(request.to_string().as_bytes()).await.unwrap();
    let output = child.wait_with_output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Sends messages to one partition. Each is an `event` with `data` for the SDK, or has a `body` and pairs of `headers`.
/// Both can have a `key`, and for RabbitMQ `properties` and typed `values` of headers. A list of numbers stands for bytes.
/// On Kafka, a `tombstone` has a null value.
pub async fn send<B: Broker>(destination: &str, messages: &[Value]) {
    send_with::<B>(&B::url(), destination, messages, json!({})).await;
}

/// The same, to another server or with settings for Kafka's producer.
pub async fn send_with<B: Broker>(url: &str, destination: &str, messages: &[Value], settings: Value) {
    run::<B>(url, destination, json!({ "send": messages, "settings": settings })).await;
}

/// Reads messages with the SDK: the attributes as `event`, the `data` and the `headers`.
pub async fn read<B: Broker>(destination: &str, count: usize) -> Vec<Value> {
    run::<B>(&B::url(), destination, json!({ "read": count })).await
}

/// An [`OrderNumbered`](crate::events::OrderNumbered) for [`send`]. All have the same ordering key.
pub fn event(number: u32) -> Value {
    let attributes = json!({
        "specversion": "1.0",
        "id": format!("event-{number}"),
        "source": "/python",
        "type": "orders.order-numbered.v1",
        "datacontenttype": "application/json",
        "partitionkey": "order",
    });
    json!({ "event": attributes, "data": { "number": number } })
}

/// An [`event`] for each number.
pub fn events(numbers: Range<u32>) -> Vec<Value> {
    numbers.map(event).collect()
}
