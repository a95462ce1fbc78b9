//! Creates topics, and finds those that are missing or could lose messages.

use crate::client::{Client, REQUEST_TIMEOUT, denied, publish_error};
use outbox_core::publish::{DestinationProblem, PublishError};
use rdkafka::{
    admin::{AdminOptions, ConfigEntry, NewTopic, ResourceSpecifier, TopicReplication},
    error::RDKafkaErrorCode as Code,
    metadata::MetadataTopic,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// The problem of a topic whose configuration the login may not read, and its remedy.
const UNREADABLE: (&str, &str) = (
    "this login may not read its settings, which could lose messages",
    "allow `DescribeConfigs` for the topic, or check them yourself and call `.accept_loss(...)`",
);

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

/// Returns a problem for each topic that is missing, or that could lose messages and isn't listed in `lossy`.
pub(crate) async fn problems(
    client: &Client,
    topics: &[String],
    lossy: &BTreeSet<String>,
) -> Result<Vec<DestinationProblem>, PublishError> {
    let mut problems = Vec::new();
    let mut unread = None;
    for name in topics {
        let metadata = client.metadata(name).await?;
        let topic = metadata.topics().iter().find(|topic| topic.name() == name);
        let error = topic.map_or(Some(Code::UnknownTopic), |topic| topic.error().map(Code::from));
        let problem = match error {
            Some(Code::UnknownTopic | Code::UnknownTopicOrPartition) => {
                Some(("the topic doesn't exist", "create it, or call `.declare()`"))
            }
            Some(Code::InvalidTopic) => Some(("it isn't a valid name of a topic", "correct the publication")),
            Some(Code::TopicAuthorizationFailed) => return Err(denied(name)),
            Some(code) => {
                return Err(PublishError::unavailable(format!("can't read topic {name:?}: {code}")));
            }
            None if lossy.contains(name) => None,
            None => {
                let replicas =
                    topic.into_iter().flat_map(MetadataTopic::partitions).map(|part| part.replicas().len());
                let replicas = replicas.min();
                let config = config(client, name).await?;
                let risk = loss_risk(metadata.brokers().len(), replicas, &config);
                // No permission would let a client with tokens read the settings.
                let has_tokens = client.callbacks.tokens.is_some();
                unread = unread.or(has_tokens.then_some(name));
                risk.or((config.is_empty() && !has_tokens).then_some(UNREADABLE))
            }
        };
        problems.extend(problem.map(|(problem, remedy)| DestinationProblem {
            destination: name.clone(),
            problem: problem.to_owned(),
            remedy: remedy.to_owned(),
        }));
    }
    match unread {
        Some(name) if problems.is_empty() => Err(PublishError::rejected(format!(
            "a client with tokens can't read the settings of topic {name:?}; check them yourself, then call `.accept_loss({name:?})`"
        ))),
        _ => Ok(problems),
    }
}

/// Returns how a topic with this configuration can lose messages, and the remedy, or `None` if no risk is found.
fn loss_risk(
    brokers: usize,
    replicas: Option<usize>,
    config: &[ConfigEntry],
) -> Option<(&'static str, &'static str)> {
    let is = |name, value| setting(config, name) == Some(value);
    let policies = setting(config, "cleanup.policy").unwrap_or_default();
    if policies.split(',').any(|policy| policy.trim() == "compact") {
        Some(("the topic keeps only the last event of each key", "set its `cleanup.policy` to `delete`"))
    } else if brokers < 2 {
        None // A single broker can't do better.
    } else if replicas == Some(1) {
        Some((
            "the topic is lost with one broker",
            "give it a replication factor of 3, or call `.accept_loss(...)`",
        ))
    } else if is("min.insync.replicas", "1") {
        Some((
            "a single broker can confirm a message, and lose it",
            "set the topic's `min.insync.replicas` to 2, or call `.accept_loss(...)`",
        ))
    } else if is("unclean.leader.election.enable", "true") {
        Some((
            "a broker that has missed messages can become the leader",
            "set the topic's `unclean.leader.election.enable` to `false`, or call `.accept_loss(...)`",
        ))
    } else {
        None
    }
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
