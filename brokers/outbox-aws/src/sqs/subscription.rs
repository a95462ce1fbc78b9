//! Receives the messages of a queue.
//!
//! A FIFO queue delivers a message group starting at its oldest undeleted message, and a message is deleted only after
//! it is stored. So concurrent requests and instances can't reorder messages, even if a visibility timeout expires. At
//! worst, they receive duplicates.

use super::{Sqs, received};
use crate::{
    batches::{MAX_ENTRIES, is_fifo},
    fault::{Fault, Kind},
};
use aws_sdk_sqs::{
    config::timeout::TimeoutConfig,
    types::{DeleteMessageBatchRequestEntry, Message, MessageSystemAttributeName, QueueAttributeName},
};
use outbox_core::consume::{BATCH_BYTES, Positions, Received, Source, SourceError};
use std::{collections::VecDeque, fmt, time::Duration};
use tokio::{task::JoinSet, time::timeout};

/// How long a long-polling request waits for a message, in seconds.
const LONG_POLL_SECONDS: u16 = 10;
/// The timeout for each SQS request. Without it, a silently dropped connection would stall the consumer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of concurrent receive requests, used during a backlog of small messages.
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// A subscription to a queue; see [`Sqs::subscribe`].
pub struct Subscription {
    sqs: Sqs,
    queue: String,
    url: String,
    visibility: i32,
    /// The in-flight receive requests. They outlive a `receive` call, so that cancelling the call loses no response.
    requests: JoinSet<Result<Vec<Message>, Fault>>,
    has_backlog: bool,
    /// The number of messages in the queue, as SQS last reported it.
    behind: u64,
    /// The queue's `MessageRetentionPeriod`, as SQS last reported it.
    retention: Option<Duration>,
    /// Received messages that haven't been returned to the consumer yet, each with its receipt handle.
    buffered: VecDeque<(Received, String)>,
    to_delete: Vec<String>,
}

impl From<Fault> for SourceError {
    fn from(fault: Fault) -> Self {
        match fault.kind {
            Kind::Missing if !fault.may_be_denied() => Self::rejected(format!(
                "the queue doesn't exist; create it, or check the region and the account ({fault})"
            )),
            Kind::Missing | Kind::Denied | Kind::Invalid => Self::rejected(fault.to_string()),
            Kind::Key | Kind::Throttled | Kind::Temporary => Self::unavailable(fault.to_string()),
        }
    }
}

async fn with_timeout<T, E: Into<Fault>>(request: impl Future<Output = Result<T, E>>) -> Result<T, Fault> {
    timeout(REQUEST_TIMEOUT, request)
        .await
        .map_err(|_| Fault::temporary("SQS didn't answer in time"))?
        .map_err(Into::into)
}

impl Subscription {
    pub(super) fn new(sqs: Sqs, queue: &str) -> Self {
        Self {
            sqs,
            queue: queue.to_owned(),
            url: String::new(),
            visibility: 30,
            requests: JoinSet::new(),
            has_backlog: false,
            behind: 0,
            retention: None,
            buffered: VecDeque::new(),
            to_delete: Vec::new(),
        }
    }

    /// Sets the visibility timeout of received messages, overriding the queue's; 1 s to 12 h, default 30 s. A message
    /// only has to be stored in this time, not handled. If an instance stops, its messages are redelivered after this
    /// timeout.
    #[must_use]
    pub fn hide_for(self, time: Duration) -> Self {
        Self { visibility: i32::try_from(time.as_secs()).unwrap_or(i32::MAX).clamp(1, 12 * 3_600), ..self }
    }

    fn request(&mut self) {
        let request = self.sqs.0.service.client.receive_message().queue_url(&self.url);
        let request = request
            .max_number_of_messages(10)
            .wait_time_seconds(LONG_POLL_SECONDS.into())
            .visibility_timeout(self.visibility);
        let request = request
            .message_attribute_names("All")
            .message_system_attribute_names(MessageSystemAttributeName::All);
        // Override the application's timeouts, which may be shorter than the long poll.
        let limits = TimeoutConfig::builder()
            .read_timeout(REQUEST_TIMEOUT)
            .operation_attempt_timeout(REQUEST_TIMEOUT)
            .operation_timeout(REQUEST_TIMEOUT);
        let request = request
            .customize()
            .config_override(aws_sdk_sqs::Config::builder().timeout_config(limits.build()));
        self.requests.spawn(async { Ok(with_timeout(request.send()).await?.messages.unwrap_or_default()) });
    }

    fn add(&mut self, messages: Vec<Message>) {
        let bytes: usize = messages.iter().map(|message| message.body().map_or(0, str::len)).sum();
        self.has_backlog = messages.len() == MAX_ENTRIES && bytes * MAX_CONCURRENT_REQUESTS < BATCH_BYTES;
        for mut message in messages {
            let handle = message.receipt_handle.take().unwrap_or_default();
            self.buffered.push_back((received::read(&self.queue, message), handle));
        }
    }
}

fn task_error(error: tokio::task::JoinError) -> SourceError {
    SourceError::unavailable(error)
}

impl Source for Subscription {
    fn name(&self) -> &str {
        self.queue.rsplit(['/', ':']).next().unwrap_or(&self.queue)
    }

    async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
        self.disconnect().await;
        self.behind().await?;
        self.url = with_timeout(self.sqs.0.service.url(&self.queue)).await?;
        Ok(())
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        while self.buffered.is_empty() {
            while self.requests.len() < if self.has_backlog { MAX_CONCURRENT_REQUESTS } else { 1 } {
                self.request();
            }
            let mut next = self.requests.join_next().await;
            while let Some(response) = next {
                self.add(
                    response
                        .map_err(task_error)?
                        .map_err(|fault| fault.with_permission_hint("allow `sqs:ReceiveMessage`"))?,
                );
                next = self.requests.try_join_next();
            }
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some((message, handle)) =
            self.buffered.pop_front_if(|_| batch.len() < limit && bytes < BATCH_BYTES)
        {
            bytes += message.size();
            batch.push(message);
            self.to_delete.push(handle);
        }
        Ok(batch)
    }

    fn keeps_order(&self) -> bool {
        is_fifo(&self.queue)
    }

    fn retention(&self) -> Option<Duration> {
        self.retention
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        let mut requests = JoinSet::new();
        for handles in std::mem::take(&mut self.to_delete).chunks(MAX_ENTRIES) {
            let mut request = self.sqs.0.service.client.delete_message_batch().queue_url(&self.url);
            for (index, handle) in handles.iter().enumerate() {
                let entry =
                    DeleteMessageBatchRequestEntry::builder().id(index.to_string()).receipt_handle(handle);
                request = request.entries(entry.build().map_err(Fault::invalid)?);
            }
            requests.spawn(with_timeout(request.send()));
        }
        while let Some(response) = requests.join_next().await {
            let response = response
                .map_err(task_error)?
                .map_err(|fault| fault.with_permission_hint("allow `sqs:DeleteMessage`"))?;
            if let Some(failed) = response.failed().first() {
                tracing::warn!(
                    queue = self.queue,
                    code = failed.code(),
                    "a stored message can't be deleted; its copy will be ignored"
                );
            }
        }
        Ok(())
    }

    async fn disconnect(&mut self) {
        self.requests = JoinSet::new();
        self.has_backlog = false;
        self.behind = 0;
        self.buffered.clear();
        self.to_delete.clear();
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        let names =
            [QueueAttributeName::ApproximateNumberOfMessages, QueueAttributeName::MessageRetentionPeriod];
        match with_timeout(self.sqs.numbers(&self.queue, names)).await {
            Ok([waiting, retention]) => {
                self.behind = waiting.unwrap_or(0) as u64;
                self.retention = retention.map(|seconds| Duration::from_secs(seconds as u64));
            }
            // Keep the last count. An error would disconnect the consumer, although receiving may still work.
            Err(fault) if fault.kind == Kind::Throttled => {}
            Err(fault) => return Err(fault.into()),
        }
        Ok(self.behind)
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("queue", &self.queue).finish_non_exhaustive()
    }
}
