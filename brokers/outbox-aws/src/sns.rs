//! Publishes to topics of SNS.

use crate::{
    batches::{Batches, Outcome, Service, by_id, fifo_order, is_fifo},
    checks::{Checks, Finding, Inspect},
    entry::Entry,
    fault::{Fault, Kind},
};
use aws_sdk_sns::{
    Client,
    error::BuildError,
    types::{MessageAttributeValue, PublishBatchRequestEntry},
};
use outbox_core::{
    SetupRisk,
    publish::{Order, Outgoing, PublishError, Publisher},
};
use std::{fmt, sync::Arc};

/// A publisher for standard and FIFO topics of SNS. A destination is the ARN of a topic. Clones share batch requests.
#[derive(Clone)]
pub struct Sns {
    batches: Arc<Batches<Topics>>,
    checks: Arc<Checks>,
}

struct Topics(Client);

impl Sns {
    /// Creates a publisher that uses your SDK client, with its region, credentials and retry settings.
    pub fn new(client: Client) -> Self {
        Self { batches: Batches::new(Topics(client)), checks: Arc::default() }
    }

    /// Checks a topic by its subscriptions alone. `fault` is the reason why its attributes are unknown.
    async fn inspect_without_attributes(&self, topic: &str, fault: Fault) -> Result<Finding, Fault> {
        match self.inspect_subscriptions(topic).await {
            // A FIFO topic can have an archive instead of subscriptions.
            Ok(Some(_)) if is_fifo(topic) => {}
            Err(other) if matches!(other.kind, Kind::Denied | Kind::Key) => {}
            result => return result,
        }
        if fault.kind == Kind::Throttled {
            return Err(fault);
        }
        let text =
            format!("it can't be checked, and if it has no subscription, it drops the messages ({fault})");
        Ok(Some(SetupRisk::new("topic-unchecked", topic, text, "grant that permission")))
    }

    /// Checks that the topic has a confirmed subscription. SNS lists other subscriptions with a status instead of an
    /// ARN.
    async fn inspect_subscriptions(&self, topic: &str) -> Result<Finding, Fault> {
        let mut page = None;
        loop {
            let request = self.batches.service.0.list_subscriptions_by_topic().topic_arn(topic);
            let response = request.set_next_token(page).send().await?;
            let mut arns = response.subscriptions().iter().filter_map(|each| each.subscription_arn());
            if arns.any(|arn| arn.starts_with("arn:")) {
                return Ok(None);
            }
            page = response.next_token.filter(|token| !token.is_empty());
            if page.is_none() {
                return Ok(Some(unsubscribed(topic, "")));
            }
        }
    }
}

fn unsubscribed(topic: &str, otherwise: &str) -> SetupRisk {
    let problem = "it has no subscription, so it would drop the messages";
    SetupRisk::new("topic-unsubscribed", topic, problem, format!("create and confirm one{otherwise}"))
}

impl Inspect for Sns {
    const CREATE_COMMAND: &str = "aws sns create-topic";
    const NEEDS_CHECK: bool = true;

    async fn inspect(&self, topic: &str) -> Result<Finding, Fault> {
        let request = self.batches.service.0.get_topic_attributes().topic_arn(arn(topic)?);
        let attributes = match request.send().await.map_err(Fault::from) {
            Ok(response) => response.attributes.unwrap_or_default(),
            Err(fault) if fault.other_calls_may_succeed() => {
                self.batches.limits.set(topic, self.batches.limits.get(topic).flatten());
                let fault = fault.with_permission_hint("allow `sns:GetTopicAttributes`");
                return self.inspect_without_attributes(topic, fault).await;
            }
            Err(fault) => return Err(fault),
        };
        let number = |name: &str| attributes.get(name)?.parse::<usize>().ok();
        self.batches.limits.set(topic, number("MaximumMessageSize").or(Some(Topics::MAX_BYTES)));
        // An archive is switched off with an empty policy.
        let has_archive = attributes.get("ArchivePolicy").is_some_and(|policy| policy.contains(':'));
        if has_archive || number("SubscriptionsConfirmed") != Some(0) {
            return Ok(None);
        }
        // The count can lag behind the list of subscriptions, so rely on it only if listing fails.
        Ok(self.inspect_subscriptions(topic).await.unwrap_or_else(|fault| {
            let fault = fault.with_permission_hint("allow `sns:ListSubscriptionsByTopic`");
            Some(unsubscribed(topic, &format!("; a new one counts sooner if they can be listed ({fault})")))
        }))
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

fn request_entry(index: usize, entry: &Entry, is_fifo: bool) -> Result<PublishBatchRequestEntry, BuildError> {
    let mut built = PublishBatchRequestEntry::builder().id(index.to_string()).message(&entry.body);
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
    const PERMISSION_HINT: &str = "allow `sns:Publish`";

    async fn send(&self, topic: &str, entries: &[Entry]) -> Result<Vec<Outcome>, Fault> {
        let built =
            entries.iter().enumerate().map(|(index, entry)| request_entry(index, entry, is_fifo(topic)));
        let built = built.collect::<Result<_, _>>().map_err(Fault::invalid)?;
        let response = self
            .0
            .publish_batch()
            .topic_arn(arn(topic)?)
            .set_publish_batch_request_entries(Some(built))
            .send()
            .await?;
        let failed = response.failed().iter().map(|failed| {
            (failed.id(), Err(Fault::of_code(failed.code(), failed.message(), failed.sender_fault())))
        });
        Ok(by_id(
            entries.len(),
            response.successful().iter().filter_map(|sent| Some((sent.id()?, Ok(())))).chain(failed),
        ))
    }
}

impl Publisher for Sns {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.batches.publish(message).await
    }

    async fn check(&self, topics: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.checks.all(self, topics).await
    }

    async fn order_of(&self, topics: &[String]) -> Result<Order, PublishError> {
        Ok(fifo_order(topics))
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
