//! Publishes to event buses of EventBridge.

use crate::{
    batches::{Batches, Outcome, Service},
    entry::Entry,
    fault::{Fault, Kind, problem},
};
use aws_sdk_eventbridge::{
    Client,
    types::{PutEventsRequestEntry, PutEventsResultEntry},
};
use outbox_core::publish::{DestinationProblem, Outgoing, PublishError, Publisher};
use serde::Deserialize;
use std::{fmt, sync::Arc};

/// Publishes events to event buses. A destination is the name or the ARN of a bus. Clones share their requests.
#[derive(Clone)]
pub struct EventBridge {
    batches: Arc<Batches<Buses>>,
    accepts_loss: bool,
}

struct Buses(Client);

impl EventBridge {
    /// Uses your client, with its region, credentials and retries.
    pub fn new(client: Client) -> Self {
        Self { batches: Batches::new(Buses(client)), accepts_loss: false }
    }

    /// Publishes to a bus that has no rule, or that this login may not look at. Without this, its events wait, because
    /// EventBridge confirms events that go nowhere.
    #[must_use]
    pub fn accept_loss(self) -> Self {
        Self { accepts_loss: true, ..self }
    }

    async fn problem(&self, bus: &str) -> Result<Option<DestinationProblem>, Fault> {
        let client = &self.batches.service.0;
        client.describe_event_bus().name(valid(bus)?).send().await?;
        if self.accepts_loss
            || !client.list_rules().event_bus_name(bus).limit(1).send().await?.rules().is_empty()
        {
            return Ok(None);
        }
        Ok(Some(problem(
            bus,
            "it has no rule, so it would drop the events",
            "create one, or call `.accept_loss()`",
        )))
    }
}

fn valid(bus: &str) -> Result<&str, Fault> {
    let is_valid = (1..=1_600).contains(&bus.len())
        && bus.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.:_-".contains(&byte));
    if is_valid {
        Ok(bus)
    } else {
        Err(Fault::invalid("the name of a bus has only letters, digits and `/._-`"))
    }
}

/// The `source` of the CloudEvent.
fn source(entry: &Entry) -> String {
    #[derive(Deserialize)]
    struct Event {
        source: String,
    }
    serde_json::from_str(&entry.body).map_or_else(|_| "outbox".to_owned(), |event: Event| event.source)
}

fn outcome(result: &PutEventsResultEntry) -> Outcome {
    match (result.error_code(), result.event_id()) {
        (Some(code), _) => Err(Fault::of_code(code, result.error_message(), false)),
        (None, Some(_)) => Ok(()),
        (None, None) => Err(Fault::temporary("the answer has no result for the message")),
    }
}

impl Service for Buses {
    const NAME: &str = "EventBridge";
    const MAX_BYTES: usize = 1_000_000;

    /// With the longest source, which saves reading it.
    fn bytes(entry: &Entry) -> usize {
        entry.body.len() + entry.event.len() + 256
    }

    fn keeps_order(_: &str) -> bool {
        false
    }

    async fn send(&self, bus: &str, entries: &[Entry]) -> Result<Vec<Outcome>, Fault> {
        let (bus, mut request) = (valid(bus)?, self.0.put_events());
        for entry in entries {
            let built = PutEventsRequestEntry::builder().event_bus_name(bus).source(source(entry));
            request = request.entries(built.detail_type(&entry.event).detail(&entry.body).build());
        }
        let answer = request.send().await?;
        // Results have no ids, only their places.
        if answer.entries().len() != entries.len() {
            return Err(Fault::temporary(
                "the answer has another number of results than the request had events",
            ));
        }
        Ok(answer.entries().iter().map(outcome).collect())
    }
}

impl Publisher for EventBridge {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.batches.publish(message).await
    }

    async fn check(&self, buses: &[String]) -> Result<Vec<DestinationProblem>, PublishError> {
        let mut problems = Vec::new();
        for bus in buses {
            problems.extend(match self.problem(bus).await {
                Ok(found) => found,
                Err(Fault { kind: Kind::Denied, text }) if !self.accepts_loss => Some(problem(
                    bus,
                    &format!(
                        "it can't be checked, and events for a missing bus are lost without an error ({text})"
                    ),
                    "allow `events:DescribeEventBus` and `events:ListRules`, or call `.accept_loss()`",
                )),
                Err(fault) => Some(fault.problem(bus, "aws events create-event-bus")?),
            });
        }
        Ok(problems)
    }

    fn is_valid_destination(&self, bus: &str) -> bool {
        valid(bus).is_ok()
    }
}

impl fmt::Debug for EventBridge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventBridge").finish_non_exhaustive()
    }
}
