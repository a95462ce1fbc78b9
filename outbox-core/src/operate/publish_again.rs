//! Publishes delivered events again.

use super::{CatchUp, CatchUpReport, OperateError, OutboxOperator};
use crate::store::Control;
use chrono::{DateTime, Utc};

/// Selects past events to send to a broker again, for [`publish_again`](super::OutboxOperator::publish_again).
#[derive(Clone, Copy, Debug)]
pub struct PublishAgain<'a> {
    /// The id of the publication: the rule that sends the events to a broker.
    pub publication: &'a str,
    /// Name of the only event to publish, without the version; `None`: all events of the publication.
    pub event: Option<&'a str>,
    /// The earliest publish time of the selected events. Publish times aren't recorded, so an event that was stored
    /// before this time and delivered after it is included.
    pub since: DateTime<Utc>,
    /// Events that were published until this time; `None`: until now.
    pub until: Option<DateTime<Utc>>,
    /// Maximum number of events. If there are more, nothing is published.
    pub limit: u32,
    /// Whether to only count the selected events, without publishing them.
    pub dry_run: bool,
}

impl<'a> PublishAgain<'a> {
    /// Selects all events that this publication has sent since this time, with a limit of 10,000.
    pub fn new(publication: &'a str, since: DateTime<Utc>) -> Self {
        Self { publication, event: None, since, until: None, limit: 10_000, dry_run: false }
    }

    /// Queues the selected events with a catch-up, and returns their number.
    pub(super) async fn run<S: OutboxOperator + ?Sized>(
        &self,
        store: &S,
        by: &str,
        reason: Option<&str>,
    ) -> Result<u64, OperateError> {
        OperateError::check_texts(by, reason)?;
        self.check_publication(&store.control().await?)?;
        let bounded = CatchUp { max_events: self.limit.into(), ..self.request(true) };
        let counted = store.catch_up(&bounded, by, None).await?;
        if counted.events > u64::from(self.limit) {
            return Err(OperateError::TooMany { limit: self.limit });
        }
        counted.check(&self.request(true))?;
        if self.dry_run {
            return Ok(counted.events);
        }
        match store.catch_up(&self.request(false), by, reason).await? {
            report if report.is_complete() => Ok(report.events),
            CatchUpReport { events, busy_keys, left_out, .. } if busy_keys.is_empty() => {
                Err(OperateError::LeftOut { events, left_out })
            }
            CatchUpReport { events, busy_keys: keys, .. } => Err(OperateError::BusyKeys { events, keys }),
        }
    }

    /// Counts the events that would be published again, and those that would be left out. Changes nothing.
    ///
    /// # Errors
    ///
    /// The errors of [`OutboxOperator::catch_up`].
    pub async fn count<S: OutboxOperator + ?Sized>(
        &self,
        store: &S,
        by: &str,
    ) -> Result<CatchUpReport, OperateError> {
        store.catch_up(&self.request(true), by, None).await
    }

    /// Checks that a running relay has the publication, and sends the selected event with it.
    fn check_publication(&self, control: &Control) -> Result<(), OperateError> {
        let id = control.registry.stored_id(self.publication);
        let relays = control.relays.iter().filter(|relay| relay.publications.contains(id));
        let mut events = relays.flat_map(|relay| &relay.handlers).filter(|(_, ids)| ids.contains(id));
        if events.any(|(event, _)| self.event.is_none_or(|name| event.name == name)) {
            return Ok(());
        }
        Err(OperateError::Publication { id: id.to_owned(), event: self.event.map(str::to_owned) })
    }

    fn request(&self, dry_run: bool) -> CatchUp<'a> {
        let Self { publication: handler, event, since, until, .. } = *self;
        CatchUp { event, until, repeat: true, dry_run, ..CatchUp::new(handler, since) }
    }
}
