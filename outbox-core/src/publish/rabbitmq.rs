//! Finds the risks of a RabbitMQ queue. `outbox-rabbitmq` and `outbox-amqp` share these rules.

use crate::risk::SetupRisk;
use std::collections::BTreeMap;

/// The lowest `x-delivery-limit` that is accepted. Each restart or reconnection of a consumer that can't store uses one delivery, so
/// this outlasts a day with one every ten seconds.
const MIN_DELIVERY_LIMIT: i64 = 10_000;

const RAISE_LIMIT: &str = "create it with a limit of 2147483647 or with an `x-dead-letter-exchange`. Policies are invisible to a \
                           consumer, so accept this risk if one sets a `dead-letter-exchange`";

/// Returns each way in which a queue can lose the messages of a consumer. `settings` has the queue's arguments, `durable` and
/// `auto_delete`, as text. `is_version_3` is true for a server before RabbitMQ 4.
pub fn rabbitmq_queue_risks(
    queue: &str,
    settings: &BTreeMap<String, String>,
    is_version_3: bool,
) -> Vec<SetupRisk> {
    let has = |name| settings.contains_key(name);
    let is = |name, value| settings.get(name).is_some_and(|found| found == value);
    let mut risks = Vec::new();
    let mut add = |code, problem: &str, fix: &str| risks.push(SetupRisk::new(code, queue, problem, fix));
    let is_stream = is("x-queue-type", "stream");
    if is_stream {
        add("queue-stream", "a stream skips messages while this service is down", "bind a quorum queue");
    }
    if is("auto_delete", "true") {
        add("queue-auto-delete", "the queue is deleted when this service stops", "remove `auto_delete`");
    }
    if is("durable", "false") {
        add("queue-transient", "a restart of the server deletes the queue", "create it as a `durable` queue");
    }
    if has("x-expires") {
        add("queue-expires", "the queue is deleted while this service is down", "remove `x-expires`");
    }
    if is_stream || has("x-dead-letter-exchange") {
        return risks;
    }
    // A quorum queue treats `reject-publish-dlx` like `drop-head`.
    let is_quorum = is("x-queue-type", "quorum");
    let rejects =
        is("x-overflow", "reject-publish") || (is("x-overflow", "reject-publish-dlx") && !is_quorum);
    if (has("x-max-length") || has("x-max-length-bytes")) && !rejects {
        add("queue-max-length", "a full queue drops old messages", "set `x-overflow` to `reject-publish`");
    }
    if has("x-message-ttl") {
        add("queue-message-ttl", "`x-message-ttl` deletes messages", "set an `x-dead-letter-exchange`");
    }
    let (code, problem) = match settings.get("x-delivery-limit").and_then(|limit| limit.parse().ok()) {
        // A negative limit means none only since RabbitMQ 4.
        Some(..0) if is_version_3 => (
            "queue-delivery-limit",
            "RabbitMQ 3 treats a negative `x-delivery-limit` like 0, so one restart of this service can delete messages",
        ),
        // Of an argument and a policy, the lower limit applies.
        Some(0..MIN_DELIVERY_LIMIT) => (
            "queue-delivery-limit",
            "`x-delivery-limit` deletes messages that this service repeatedly fails to store, and no policy can raise it",
        ),
        None if is_quorum && !is_version_3 => (
            "queue-default-limit",
            "the queue has no `x-delivery-limit`, so RabbitMQ deletes a message that this service fails to store in 20 \
             redeliveries, unless a policy sets a high `delivery-limit`",
        ),
        _ => return risks,
    };
    add(code, problem, RAISE_LIMIT);
    risks
}
