//! Publishes to queues of SQS.

mod received;
mod subscription;

pub use subscription::Subscription;

use crate::{
    batches::{Batches, DestinationCache, Outcome, Service, by_id, fifo_order, is_fifo},
    checks::{Checks, Finding, Inspect},
    entry::Entry,
    fault::Fault,
};
use aws_sdk_sqs::{
    Client,
    error::BuildError,
    types::{MessageAttributeValue, QueueAttributeName, SendMessageBatchRequestEntry},
};
use outbox_core::{
    SetupRisk,
    publish::{Order, Outgoing, PublishError, Publisher},
};
use std::{fmt, sync::Arc};

/// A client that publishes events to standard and FIFO queues, and receives them. A destination is the name, the URL or
/// the ARN of a queue. Clones share batch requests.
#[derive(Clone)]
pub struct Sqs(Arc<Batches<Queues>>);

struct Queues {
    client: Client,
    urls: DestinationCache<String>,
    checks: Checks,
}

impl Sqs {
    /// Wraps your SDK client, and uses its region, credentials and retry settings.
    pub fn new(client: Client) -> Self {
        Self(Batches::new(Queues { client, urls: DestinationCache::default(), checks: Checks::default() }))
    }

    /// Subscribes a [`Consumer`](outbox_core::consume::Consumer) to a queue. All instances of the service receive
    /// concurrently.
    pub fn subscribe(&self, queue: &str) -> Subscription {
        Subscription::new(self.clone(), queue)
    }

    /// Fetches numeric attributes of a queue.
    async fn numbers<const N: usize>(
        &self,
        queue: &str,
        names: [QueueAttributeName; N],
    ) -> Result<[Option<usize>; N], Fault> {
        let request =
            self.0.service.client.get_queue_attributes().queue_url(self.0.service.url(queue).await?);
        let response = request.attribute_names(QueueAttributeName::All).send().await;
        let response = response
            .map_err(|error| Fault::from(error).with_permission_hint("allow `sqs:GetQueueAttributes`"))?;
        Ok(names.map(|name| response.attributes()?.get(&name)?.parse().ok()))
    }
}

impl Inspect for Sqs {
    const CREATE_COMMAND: &str = "aws sqs create-queue";
    const NEEDS_CHECK: bool = false;

    async fn inspect(&self, queue: &str) -> Result<Finding, Fault> {
        self.0.service.url(queue).await?;
        let [limit] = match self.numbers(queue, [QueueAttributeName::MaximumMessageSize]).await {
            // Treat the ambiguous error as a denial. Sending will show whether the queue exists.
            Err(fault) if fault.may_be_denied() => return Err(fault.into_denied()),
            limit => limit?,
        };
        self.0.limits.set(queue, limit.or(Some(Queues::MAX_BYTES)));
        Ok(None)
    }
}

/// Parses a queue name or ARN into the account id, if any, and the name. Returns `None` if it is invalid.
fn parts(queue: &str) -> Option<(Option<&str>, &str)> {
    let (account, name) = match queue.split(':').collect::<Vec<_>>()[..] {
        [name] => (None, name),
        ["arn", _, "sqs", _, account, name] => (Some(account), name),
        _ => return None,
    };
    let stem = name.trim_suffix(".fifo");
    let is_valid = !stem.is_empty()
        && name.len() <= 80
        && stem.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    is_valid.then_some((account, name))
}

fn is_url(queue: &str) -> bool {
    queue.starts_with("https://") || queue.starts_with("http://")
}

/// Returns the region in a queue's ARN or `amazonaws.com` URL.
fn region(queue: &str) -> Option<&str> {
    let of_url =
        || queue.strip_prefix("https://sqs.")?.split_once(".amazonaws.com").map(|(region, _)| region);
    queue.strip_prefix("arn:").and_then(|arn| arn.split(':').nth(2)).or_else(of_url)
}

impl Queues {
    async fn url(&self, queue: &str) -> Result<String, Fault> {
        // The client calls only its own region, which may have a different queue of the same name.
        if let Some((wanted, own)) =
            region(queue).zip(self.client.config().region()).filter(|(wanted, own)| *wanted != own.as_ref())
        {
            return Err(Fault::invalid(format!(
                "the queue is in {wanted}, and the client in {own}; use a client of its region"
            )));
        }
        if let Some(url) = self.urls.get(queue).or_else(|| is_url(queue).then(|| queue.to_owned())) {
            return Ok(url);
        }
        let invalid = "the name of a queue has up to 80 letters, digits, `-` and `_`, and can end in `.fifo`; choose one with `.to(…)`";
        let (account, name) = parts(queue).ok_or_else(|| Fault::invalid(invalid))?;
        let request = self
            .client
            .get_queue_url()
            .queue_name(name)
            .set_queue_owner_aws_account_id(account.map(str::to_owned));
        let permission_hint =
            "allow `sqs:GetQueueUrl`, or give the queue's URL, which doesn't need that right";
        let response =
            request.send().await.map_err(|error| Fault::from(error).with_permission_hint(permission_hint))?;
        let url = response.queue_url.ok_or_else(|| Fault::temporary("the answer has no URL"))?;
        self.urls.set(queue, url.clone());
        Ok(url)
    }
}

fn request_entry(
    index: usize,
    entry: &Entry,
    is_fifo: bool,
) -> Result<SendMessageBatchRequestEntry, BuildError> {
    let mut built = SendMessageBatchRequestEntry::builder().id(index.to_string()).message_body(&entry.body);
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

impl Service for Queues {
    const NAME: &str = "SQS";
    const MAX_BYTES: usize = 1024 * 1024;
    const PERMISSION_HINT: &str = "allow `sqs:SendMessage`";

    async fn send(&self, queue: &str, entries: &[Entry]) -> Result<Vec<Outcome>, Fault> {
        let built =
            entries.iter().enumerate().map(|(index, entry)| request_entry(index, entry, is_fifo(queue)));
        let built = built.collect::<Result<_, _>>().map_err(Fault::invalid)?;
        let response = self
            .client
            .send_message_batch()
            .queue_url(self.url(queue).await?)
            .set_entries(Some(built))
            .send()
            .await?;
        let failed = response.failed().iter().map(|failed| {
            (failed.id(), Err(Fault::of_code(failed.code(), failed.message(), failed.sender_fault())))
        });
        Ok(by_id(entries.len(), response.successful().iter().map(|sent| (sent.id(), Ok(()))).chain(failed)))
    }
}

impl Publisher for Sqs {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.0.publish(message).await
    }

    async fn check(&self, queues: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.0.service.checks.all(self, queues).await
    }

    async fn order_of(&self, queues: &[String]) -> Result<Order, PublishError> {
        Ok(fifo_order(queues))
    }

    fn is_valid_destination(&self, queue: &str) -> bool {
        is_url(queue) || parts(queue).is_some()
    }
}

impl fmt::Debug for Sqs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sqs").finish_non_exhaustive()
    }
}
