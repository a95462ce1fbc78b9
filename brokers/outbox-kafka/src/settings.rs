//! The librdkafka settings that this crate enforces, ignores or provides defaults for.

use crate::partitions::Partitioner;
use outbox_core::publish::PublishError;
use rdkafka::ClientConfig;

/// Producer settings that this crate's delivery guarantees depend on. Configuring a different value is an error.
const FIXED: [(&str, &str); 5] = [
    // Retries inside the client create no duplicates.
    ("enable.idempotence", "true"),
    // A confirmed message is on all in-sync replicas.
    ("acks", "all"),
    // A publisher must return within 20 seconds, and send nothing after that. This leaves time for a second attempt
    // with `UNBATCHED_SETTINGS`.
    ("message.timeout.ms", "15000"),
    // Topics are created only on request.
    ("allow.auto.create.topics", "false"),
    // Leave the size limit to the topic, so that raising it there needs no matching change in the client.
    ("message.max.bytes", "100000000"),
];

/// Settings that must keep their librdkafka defaults, with those defaults. A different value is logged and ignored.
const IGNORED: [(&str, &str); 3] = [
    // Without delivery reports for successes, no message would be confirmed.
    ("delivery.report.only.error", "false"),
    // A transactional producer can send only inside transactions.
    ("transactional.id", ""),
    // One rejected message would fail all other in-flight messages.
    ("enable.gapless.guarantee", "false"),
];

/// Consumer settings that this crate's delivery guarantees depend on. A different value is logged and ignored.
const CONSUMER: [(&str, &str); 5] = [
    // Offsets are committed when the messages are stored.
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    // A new group, or one whose position was deleted, begins with the oldest message.
    ("auto.offset.reset", "earliest"),
    ("allow.auto.create.topics", "false"),
    // The end of a partition isn't an error.
    ("enable.partition.eof", "false"),
];

/// Default producer settings, which the application can override.
const DEFAULTS: [(&str, &str); 4] = [
    // Chooses the same partition as the Java client and Debezium.
    ("partitioner", "murmur2_random"),
    // Concurrent messages still form batches, because the next batch fills while one is in flight.
    ("linger.ms", "0"),
    // Reconnect quickly after an outage.
    ("reconnect.backoff.max.ms", "1000"),
    // Report a missing topic soon.
    ("topic.metadata.propagation.max.ms", "2000"),
];

/// The default session timeout, after which the partitions of a crashed group member are reassigned. The application
/// can override it; librdkafka's own default is 45 seconds.
const SESSION_TIMEOUT: (&str, &str) = ("session.timeout.ms", "10000");

/// Resolves a setting's alias to the name that this crate uses. The client applies settings in arbitrary order, so if a
/// setting appeared under two names, either value could win.
///
/// This covers the aliases in `rdkafka_conf.c` of all settings that this crate sets. Topic settings can also have the
/// prefix `topic.`.
fn canonical_name(name: &str) -> &str {
    let of_topic = |name| match name {
        "acks" | "request.required.acks" => Some("acks"),
        "message.timeout.ms" | "delivery.timeout.ms" => Some("message.timeout.ms"),
        "partitioner" | "auto.offset.reset" => Some(name),
        _ => None,
    };
    of_topic(name.trim_prefix("topic.")).unwrap_or(match name {
        "metadata.broker.list" => "bootstrap.servers",
        "queue.buffering.max.ms" => "linger.ms",
        "retries" => "message.send.max.retries",
        "sasl.mechanisms" => "sasl.mechanism",
        _ => name,
    })
}

fn differs(ours: &[(&str, &str)], name: &str, value: &str) -> bool {
    let value = if (name, value) == ("acks", "-1") { "all" } else { value };
    ours.iter().any(|ours| ours.0 == name && !ours.1.eq_ignore_ascii_case(value))
}

pub(crate) struct Settings {
    pub(crate) producer: ClientConfig,
    /// The consumer configuration. It can include producer-only settings from the application, which have no effect.
    pub(crate) consumer: ClientConfig,
    pub(crate) partitioner: Partitioner,
}

impl Settings {
    pub(crate) fn new(brokers: &str, given: &[(&str, &str)]) -> Result<Self, PublishError> {
        let mut accepted = vec![("bootstrap.servers", brokers)];
        for &(setting, value) in given {
            let name = canonical_name(setting);
            if differs(&FIXED, name, value) {
                return Err(PublishError::rejected(format!(
                    "the setting {setting:?} can't be changed, because messages could be lost; remove it"
                )));
            }
            if differs(&IGNORED, name, value) || differs(&CONSUMER, name, value) {
                tracing::warn!(setting, "this setting of Kafka's client is ignored; remove it");
            } else {
                accepted.push((name, value));
            }
        }
        check_brokers(brokers, &accepted)?;
        let config = |first: &[(&str, &str)], last: &[(&str, &str)]| {
            let all = first.iter().chain(&accepted).chain(last);
            all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect::<ClientConfig>()
        };
        let producer = config(&DEFAULTS, &FIXED);
        let consumer = config(&[SESSION_TIMEOUT], &CONSUMER);
        let partitioner = Partitioner::named(producer.get("partitioner").unwrap_or_default())?;
        Ok(Self { producer, consumer, partitioner })
    }
}

fn check_brokers(brokers: &str, settings: &[(&str, &str)]) -> Result<(), PublishError> {
    // librdkafka logs broker lists, so they must not contain credentials.
    let mut lists = settings.iter().filter(|(name, _)| *name == "bootstrap.servers").map(|(_, list)| *list);
    if lists.any(|list| {
        list.contains(['@', '='])
            || list.split(',').any(|broker| outbox_core::spi::without_login(broker.trim()).is_none())
    }) {
        return Err(PublishError::rejected(
            "this isn't a list of brokers; write them as \"host:9092,host:9092\", and a login as the settings `sasl.username` and `sasl.password`",
        ));
    }
    let has_scheme = |broker: &str| broker.split_once("://").is_some_and(|(scheme, _)| !is_protocol(scheme));
    if brokers.split(',').any(|broker| broker.trim().is_empty() || has_scheme(broker.trim())) {
        let error = format!("{brokers:?} isn't a list of brokers; write them as \"host:9092,host:9092\"");
        return Err(PublishError::rejected(error));
    }
    Ok(())
}

/// Returns whether `scheme` names a Kafka security protocol, as in `SSL://host:9093`. The client ignores addresses with
/// any other scheme.
fn is_protocol(scheme: &str) -> bool {
    ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_of_the_application_replaces_ours_by_any_name() {
        for (alias, name, value) in [
            ("metadata.broker.list", "bootstrap.servers", "127.0.0.1:7"),
            ("queue.buffering.max.ms", "linger.ms", "7"),
            ("sasl.mechanisms", "sasl.mechanism", "PLAIN"),
            ("topic.partitioner", "partitioner", "fnv1a"),
        ] {
            let config = Settings::new("127.0.0.1:9", &[(alias, value)]).unwrap().producer;
            assert_eq!([config.get(alias), config.get(name)], [None, Some(value)]);
        }
    }
}
