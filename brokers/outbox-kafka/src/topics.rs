//! Creates topics, and finds those that are missing or could lose messages.

use crate::client::{Client, REQUEST_TIMEOUT, denied, publish_error};
use outbox_core::{SetupRisk, publish::PublishError};
use rdkafka::{
    admin::{AdminOptions, ConfigEntry, NewTopic, ResourceSpecifier, TopicReplication},
    error::RDKafkaErrorCode as Code,
    metadata::MetadataTopic,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Returns whether `name` is a valid topic name.
pub(crate) fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    !matches!(name, "" | "." | "..") && name.len() <= 249 && name.chars().all(is_allowed)
}

/// Creates the topics that don't exist.
pub(crate) async fn create(client: &Client, topics: &[String]) -> Result<(), PublishError> {
    let mut missing = Vec::new();
    for topic in topics {
        if !exists(client, topic).await? {
            missing.push(topic);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    // -1 selects the cluster's default number of partitions and replicas.
    let new = missing.iter().map(|topic| NewTopic::new(topic, -1, TopicReplication::Fixed(-1)));
    let options = AdminOptions::new().operation_timeout(Some(REQUEST_TIMEOUT));
    let created = client.admin()?.create_topics(&new.collect::<Vec<_>>(), &options).await;
    for (topic, code) in created.map_err(publish_error)?.into_iter().filter_map(Result::err) {
        if code != Code::TopicAlreadyExists {
            return Err(PublishError::rejected(format!("can't create topic {topic:?}: {code}")));
        }
    }
    // A new topic reaches the brokers' metadata shortly after the controller has confirmed it.
    let created_at = Instant::now();
    for topic in missing {
        while !exists(client, topic).await? && created_at.elapsed() < REQUEST_TIMEOUT {
            sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(())
}

async fn exists(client: &Client, topic: &str) -> Result<bool, PublishError> {
    Ok(client.metadata(topic).await?.topics().iter().all(|found| found.error().is_none()))
}

/// Returns the risks of topics that are missing or could lose messages.
pub(crate) async fn risks(client: &Client, topics: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
    let mut risks = Vec::new();
    for name in topics {
        let metadata = client.metadata(name).await?;
        let topic = metadata.topics().iter().find(|topic| topic.name() == name);
        let risk = |code, problem: &str, fix: &str| SetupRisk::new(code, name, problem, fix);
        match topic.map_or(Some(Code::UnknownTopic), |topic| topic.error().map(Code::from)) {
            Some(Code::UnknownTopic | Code::UnknownTopicOrPartition) => {
                let fix = "create it, or call `.declare()`";
                risks.push(risk("destination-missing", "the topic doesn't exist", fix).fatal());
            }
            Some(Code::InvalidTopic) => {
                let problem = format!("{name:?} isn't a valid name of a topic");
                risks.push(risk("destination-unusable", &problem, "correct the publication").fatal());
            }
            Some(Code::TopicAuthorizationFailed) => return Err(denied(name)),
            Some(code) => {
                return Err(PublishError::unavailable(format!("can't read topic {name:?}: {code}")));
            }
            None => {
                let replicas =
                    topic.into_iter().flat_map(MetadataTopic::partitions).map(|part| part.replicas().len());
                let replicas = replicas.min();
                let config = config(client, name).await?;
                risks.extend(loss_risks(name, metadata.brokers().len(), replicas, &config));
                let unchecked = |fix| {
                    risk(
                        "topic-unchecked",
                        "the topic's settings can't be read, and could lose messages",
                        fix,
                    )
                };
                if client.callbacks.tokens.is_some() {
                    risks.push(
                        unchecked("no client with tokens can, so check them yourself, and accept this risk")
                            .warning(),
                    );
                } else if config.is_empty() {
                    risks.push(unchecked("allow `DescribeConfigs` for the topic, or check them yourself"));
                }
            }
        }
    }
    Ok(risks)
}

/// Returns each way in which a topic with this configuration can lose messages.
fn loss_risks(
    topic: &str,
    brokers: usize,
    replicas: Option<usize>,
    config: &[ConfigEntry],
) -> Vec<SetupRisk> {
    let is = |name, value| setting(config, name) == Some(value);
    let mut risks = Vec::new();
    let mut add = |code, problem: &str, fix: &str| risks.push(SetupRisk::new(code, topic, problem, fix));
    let policies = setting(config, "cleanup.policy").unwrap_or_default();
    if policies.split(',').any(|policy| policy.trim() == "compact") {
        let fix = "set its `cleanup.policy` to `delete`";
        add("topic-compacted", "the topic keeps only the last event of each key", fix);
    }
    if brokers < 2 {
        return risks; // A single broker can't do better.
    }
    if replicas == Some(1) {
        add("topic-one-replica", "the topic is lost with one broker", "give it a replication factor of 3");
    }
    if is("min.insync.replicas", "1") {
        let fix = "set the topic's `min.insync.replicas` to 2";
        add("topic-min-insync", "a single broker can confirm a message, and lose it", fix);
    }
    if is("unclean.leader.election.enable", "true") {
        let fix = "set the topic's `unclean.leader.election.enable` to `false`";
        add("topic-unclean-election", "a broker that has missed messages can become the leader", fix);
    }
    risks
}

fn setting<'a>(config: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    config.iter().find(|entry| entry.name == name)?.value.as_deref()
}

/// Fetches the size of the largest record that a topic accepts.
pub(crate) async fn max_message_bytes(client: &Client, topic: &str) -> Result<usize, PublishError> {
    let config = config(client, topic).await?;
    let limit = ["max.message.bytes", "segment.bytes"]
        .iter()
        .filter_map(|name| setting(&config, name)?.parse().ok())
        .min();
    limit.ok_or_else(|| PublishError::rejected("the message is larger than the topic's `max.message.bytes`"))
}

/// Fetches a topic's configuration. The list is empty if the login may not read it, or if the client uses tokens.
async fn config(client: &Client, topic: &str) -> Result<Vec<ConfigEntry>, PublishError> {
    if client.callbacks.tokens.is_some() {
        return Ok(Vec::new());
    }
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    let topics = [ResourceSpecifier::Topic(topic)];
    match client.admin()?.describe_configs(&topics, &options).await.map_err(publish_error)?.pop() {
        Some(Ok(found)) => Ok(found.entries),
        Some(Err(Code::TopicAuthorizationFailed)) | None => Ok(Vec::new()),
        Some(Err(code)) => {
            Err(PublishError::unavailable(format!("can't read the settings of topic {topic:?}: {code}")))
        }
    }
}
