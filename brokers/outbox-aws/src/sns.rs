//! Publishes to topics of SNS.

use crate::{
    batches::{Batches, Outcome, Service, by_id, is_fifo},
    entry::Entry,
    fault::{Fault, problem},
};
use aws_sdk_sns::{
    Client,
    error::BuildError,
    types::{MessageAttributeValue, PublishBatchRequestEntry},
};
use outbox_core::publish::{DestinationProblem, Outgoing, PublishError, Publisher};
use std::{fmt, sync::Arc};

/// Publishes events to standard and FIFO topics. A destination is the ARN of a topic. Clones share their requests.
#[derive(Clone)]
pub struct Sns {
    batches: Arc<Batches<Topics>>,
    accepts_loss: bool,
}

struct Topics(Client);

impl Sns {
    /// Uses your client, with its region, credentials and retries.
    pub fn new(client: Client) -> Self {
        Self { batches: Batches::new(Topics(client)), accepts_loss: false }
    }

    /// Publishes to a topic without subscriptions, which drops its messages. Without this, they wait.
    #[must_use]
    pub fn accept_loss(self) -> Self {
        Self { accepts_loss: true, ..self }
    }

    async fn problem(&self, topic: &str) -> Result<Option<DestinationProblem>, Fault> {
        let request = self.batches.service.0.get_topic_attributes().topic_arn(arn(topic)?);
        let attributes = request.send().await?.attributes.unwrap_or_default();
        let number = |name: &str| attributes.get(name)?.parse::<usize>().ok();
        self.batches.limits.set(topic, number("MaximumMessageSize").unwrap_or(Topics::MAX_BYTES));
        if self.accepts_loss
            || attributes.contains_key("ArchivePolicy")
            || number("SubscriptionsConfirmed") != Some(0)
        {
            return Ok(None);
        }
        // The number can be behind the list.
        let listed = self.batches.service.0.list_subscriptions_by_topic().topic_arn(topic).send().await?;
        let is_confirmed = listed
            .subscriptions()
            .iter()
            .any(|each| each.subscription_arn().is_some_and(|arn| arn.starts_with("arn:")));
        let remedy = "create one, or call `.accept_loss()`";
        Ok((!is_confirmed)
            .then(|| problem(topic, "it has no subscription, so it would drop the messages", remedy)))
    }
}

fn arn(topic: &str) -> Result<&str, Fault> {
    match topic.split(':').collect::<Vec<_>>()[..] {
        ["arn", _, "sns", _, _, name] if !name.is_empty() => Ok(topic),
        _ => Err(Fault::invalid(
            "a topic is named by its ARN; write `.to(\"arn:aws:sns:REGION:ACCOUNT:NAME\")`",
        )),
    }
}

fn request_entry(place: usize, entry: &Entry, is_fifo: bool) -> Result<PublishBatchRequestEntry, BuildError> {
    let mut built = PublishBatchRequestEntry::builder().id(place.to_string()).message(&entry.body);
    for (name, value) in &entry.attributes {
        built = built.message_attributes(
            name,
            MessageAttributeValue::builder().data_type("String").string_value(value).build()?,
        );
    }
    if is_fifo {
        built = built.message_group_id(&entry.group).message_deduplication_id(&entry.deduplication_id);
    }
    built.build()
}

impl Service for Topics {
    const NAME: &str = "SNS";
    const MAX_BYTES: usize = 256 * 1024;

    async fn send(&self, topic: &str, entries: &[Entry]) -> Result<Vec<Outcome>, Fault> {
        let built =
            entries.iter().enumerate().map(|(place, entry)| request_entry(place, entry, is_fifo(topic)));
        let built = built.collect::<Result<_, _>>().map_err(Fault::invalid)?;
        let answer = self
            .0
            .publish_batch()
            .topic_arn(arn(topic)?)
            .set_publish_batch_request_entries(Some(built))
            .send()
            .await?;
        let failed = answer.failed().iter().map(|failed| {
            (failed.id(), Err(Fault::of_code(failed.code(), failed.message(), failed.sender_fault())))
        });
        Ok(by_id(
            entries.len(),
            answer.successful().iter().filter_map(|sent| Some((sent.id()?, Ok(())))).chain(failed),
        ))
    }
}

impl Publisher for Sns {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.batches.publish(message).await
    }

    async fn check(&self, topics: &[String]) -> Result<Vec<DestinationProblem>, PublishError> {
        let mut problems = Vec::new();
        for topic in topics {
            problems.extend(
                self.problem(topic)
                    .await
                    .or_else(|fault| fault.problem(topic, "aws sns create-topic").map(Some))?,
            );
        }
        Ok(problems)
    }

    fn is_valid_destination(&self, topic: &str) -> bool {
        arn(topic).is_ok()
    }
}

impl fmt::Debug for Sns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sns").finish_non_exhaustive()
    }
}
