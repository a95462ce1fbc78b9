//! Publishes to event buses of EventBridge.

use crate::{
    batches::{Batches, DestinationCache, Outcome, Service},
    checks::{Checks, Finding, Inspect},
    entry::Entry,
    fault::{Fault, Kind},
};
use aws_sdk_eventbridge::{
    Client,
    types::{PutEventsRequestEntry, PutEventsResultEntry, Rule, RuleState},
};
use outbox_core::{
    SetupRisk,
    publish::{Order, Outgoing, PublishError, Publisher},
};
use serde::Deserialize;
use serde_json::Value;
use std::{fmt, sync::Arc};

/// A publisher for EventBridge. A destination is the name or the ARN of an event bus. Clones share batch requests.
#[derive(Clone)]
pub struct EventBridge {
    batches: Arc<Batches<Buses>>,
    checks: Arc<Checks>,
    /// The rule of each bus that last had a target. It is checked first, because the credentials may not be permitted to list the
    /// targets of other rules, and each denial can trigger an alarm.
    working_rules: Arc<DestinationCache<Option<String>>>,
}

struct Buses(Client);

const HIDDEN_TARGETS: &str = "can't be checked for a target; allow `events:ListTargetsByRule`";

impl EventBridge {
    /// Creates a publisher that uses your SDK client, with its region, credentials and retry settings.
    pub fn new(client: Client) -> Self {
        Self { batches: Batches::new(Buses(client)), checks: Arc::default(), working_rules: Arc::default() }
    }

    /// Checks that the bus has a rule that can forward events. Fails if the bus doesn't exist.
    async fn inspect_rules(&self, bus: &str) -> Result<Finding, Fault> {
        let mut page = None;
        let mut reason = None;
        let mut code = "bus-without-rule";
        let working = self.working_rules.get(bus).flatten();
        loop {
            let request = self.batches.service.0.list_rules().event_bus_name(bus).set_next_token(page);
            let response = request.send().await?;
            let mut rules = response.rules.unwrap_or_default();
            rules.sort_by_key(|rule| rule.name != working);
            for rule in &rules {
                let Some(rule_problem) = self.rule_problem(bus, rule).await? else {
                    self.working_rules.set(bus, rule.name.clone());
                    return Ok(None);
                };
                if rule_problem == HIDDEN_TARGETS {
                    (code, reason) = ("bus-unchecked", None);
                }
                reason.get_or_insert_with(|| {
                    format!(" that is known to work ({:?} {rule_problem})", rule.name().unwrap_or_default())
                });
            }
            page = response.next_token.filter(|token| !token.is_empty());
            if page.is_none() {
                let text =
                    format!("it has no rule{}, so it would drop the events", reason.unwrap_or_default());
                let fix = "give it an enabled rule with a target, whose pattern matches your events";
                return Ok(Some(SetupRisk::new(code, bus, text, fix)));
            }
        }
    }

    /// Returns the reason why a rule can't forward events, or `None` if no reason is found.
    async fn rule_problem(&self, bus: &str, rule: &Rule) -> Result<Option<&'static str>, Fault> {
        if rule.state() == Some(&RuleState::Disabled) {
            return Ok(Some("is disabled"));
        }
        if rule.schedule_expression().is_some() && rule.event_pattern().is_none() {
            return Ok(Some("has only a schedule"));
        }
        if serde_json::from_str(rule.event_pattern().unwrap_or_default())
            .is_ok_and(|all| takes_only_aws(&all))
        {
            return Ok(Some("takes only `aws.` sources"));
        }
        let request = self.batches.service.0.list_targets_by_rule().event_bus_name(bus);
        match request.set_rule(rule.name.clone()).send().await.map_err(Fault::from) {
            Ok(response) => Ok(response.targets().is_empty().then_some("has no target")),
            Err(fault) if fault.kind == Kind::Missing => Ok(Some("was deleted")),
            Err(fault) if matches!(fault.kind, Kind::Throttled | Kind::Temporary) => Err(fault),
            Err(_) => Ok(Some(HIDDEN_TARGETS)),
        }
    }
}

impl Inspect for EventBridge {
    const CREATE_COMMAND: &str = "aws events create-event-bus";
    const NEEDS_CHECK: bool = true;

    async fn inspect(&self, bus: &str) -> Result<Finding, Fault> {
        let described = self.batches.service.0.describe_event_bus().name(valid(bus)?).send().await;
        if let Err(fault) = described.map_err(Fault::from)
            && !fault.other_calls_may_succeed()
        {
            return Err(fault.with_permission_hint("allow `events:DescribeEventBus`"));
        }
        match self.inspect_rules(bus).await {
            Err(fault) if matches!(fault.kind, Kind::Denied | Kind::Key) => {
                let problem = format!(
                    "it can't be checked, and events for a missing bus are lost without an error ({fault})"
                );
                let fix = "allow `events:DescribeEventBus` and `events:ListRules`";
                Ok(Some(SetupRisk::new("bus-unchecked", bus, problem, fix)))
            }
            result => result,
        }
    }
}

/// Whether an event pattern matches only sources that begin with `aws.`, which are reserved for the services of AWS.
fn takes_only_aws(pattern: &Value) -> bool {
    let is_aws = |source: &Value| {
        let forms = [source, &source["prefix"], &source["wildcard"], &source["equals-ignore-case"]];
        forms.into_iter().filter_map(Value::as_str).any(|text| text.starts_with("aws."))
    };
    pattern["source"].as_array().is_some_and(|sources| sources.iter().all(is_aws))
        || pattern["$or"].as_array().is_some_and(|patterns| patterns.iter().all(takes_only_aws))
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

/// Returns the CloudEvents `source` in the entry's body, or `outbox` if there is none.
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
    const PERMISSION_HINT: &str = "allow `events:PutEvents`";

    /// Returns an upper bound of the entry's size. It assumes the longest possible `source`, to avoid parsing the body.
    fn bytes(entry: &Entry) -> usize {
        entry.body.len() + entry.event.len() + 256
    }

    fn keeps_order(_: &str) -> bool {
        false
    }

    async fn send(&self, bus: &str, entries: &[Entry]) -> Result<Vec<Outcome>, Fault> {
        let bus = valid(bus)?;
        let mut request = self.0.put_events();
        for entry in entries {
            let built = PutEventsRequestEntry::builder().event_bus_name(bus).source(source(entry));
            request = request.entries(built.detail_type(&entry.event).detail(&entry.body).build());
        }
        let response = request.send().await?;
        // Results correspond to entries only by position.
        if response.entries().len() != entries.len() {
            return Err(Fault::temporary(
                "the answer has another number of results than the request had events",
            ));
        }
        Ok(response.entries().iter().map(outcome).collect())
    }
}

impl Publisher for EventBridge {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.batches.publish(message).await
    }

    async fn check(&self, buses: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.checks.all(self, buses).await
    }

    async fn order_of(&self, _: &[String]) -> Result<Order, PublishError> {
        Ok(Order::Lost("EventBridge keeps no order. Send them to a FIFO queue or topic instead".to_owned()))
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
