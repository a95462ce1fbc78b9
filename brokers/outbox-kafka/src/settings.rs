//! The settings of librdkafka that this crate fixes, ignores or suggests.

use crate::partitions::Partitioner;
use outbox_core::publish::PublishError;
use rdkafka::ClientConfig;

/// Settings of producers that the promises of this crate depend on. Another value is an error.
const FIXED: [(&str, &str); 5] = [
    // Retries inside the client create no duplicates.
    ("enable.idempotence", "true"),
    // A confirmed message is on all replicas that are in sync.
    ("acks", "all"),
    // A publisher must answer within 20 seconds, and send nothing after that. A message can be sent twice, see `SOLO`.
    ("message.timeout.ms", "15000"),
    // Topics are created only on request.
    ("allow.auto.create.topics", "false"),
    // The topic's limit decides. A client that rejects messages earlier would need the same change.
    ("message.max.bytes", "100000000"),
];

/// Settings that only stay at their defaults, which these are. Another value is logged.
const IGNORED: [(&str, &str); 3] = [
    // Without reports of successes, no message would be confirmed.
    ("delivery.report.only.error", "false"),
    // Such a producer sends only in transactions.
    ("transactional.id", ""),
    // One refused message would fail all others under way.
    ("enable.gapless.guarantee", "false"),
];

/// Settings of consumers that the promises of this crate depend on. Another value is logged.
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

/// Settings that the application can change.
const DEFAULTS: [(&str, &str); 4] = [
    // The same partition as clients in Java and Debezium choose.
    ("partitioner", "murmur2_random"),
    // Messages that are sent together still form batches, because the next batch fills while one is on its way.
    ("linger.ms", "0"),
    // Notice soon that the cluster is back.
    ("reconnect.backoff.max.ms", "1000"),
    // Report a missing topic soon.
    ("topic.metadata.propagation.max.ms", "2000"),
];

/// After this time, a member of a consumer group that has crashed loses its partitions to the others. The application can
/// change it; the client's own default is 45 seconds.
const SESSION_TIMEOUT: (&str, &str) = ("session.timeout.ms", "10000");

/// The name that this crate uses for a setting. The client applies settings in a random order, so of two names for one
/// setting either can win.
///
/// These are the aliases in `rdkafka_conf.c` of all settings that this crate sets. Those of topics can also have a prefix.
fn usual_name(name: &str) -> &str {
    let of_topic = |name| match name {
        "acks" | "request.required.acks" => Some("acks"),
        "message.timeout.ms" | "delivery.timeout.ms" => Some("message.timeout.ms"),
        "partitioner" | "auto.offset.reset" => Some(name),
        _ => None,
    };
    of_topic(name.strip_prefix("topic.").unwrap_or(name)).unwrap_or(match name {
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
    /// Those that are only for producers have no effect.
    pub(crate) consumer: ClientConfig,
    pub(crate) partitioner: Partitioner,
}

impl Settings {
    pub(crate) fn new(brokers: &str, given: &[(&str, &str)]) -> Result<Self, PublishError> {
        let mut accepted = vec![("bootstrap.servers", brokers)];
        for &(setting, value) in given {
            let name = usual_name(setting);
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
        let (producer, consumer) = (config(&DEFAULTS, &FIXED), config(&[SESSION_TIMEOUT], &CONSUMER));
        let partitioner = Partitioner::named(producer.get("partitioner").unwrap_or_default())?;
        Ok(Self { producer, consumer, partitioner })
    }
}

fn check_brokers(brokers: &str, settings: &[(&str, &str)]) -> Result<(), PublishError> {
    // librdkafka logs these.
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

/// The client accepts an address such as `SSL://host:9093`, and ignores one with another scheme.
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
