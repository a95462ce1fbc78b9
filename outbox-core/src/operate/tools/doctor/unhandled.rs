//! Finds received events that were stored before their handler existed.

use super::{
    CheckResult, Context, Finding, OutboxTools,
    text::{prose, shell, time},
};
use crate::{event::EventName, row::Progress};
use chrono::{DateTime, SecondsFormat, Utc};
use std::collections::BTreeMap;

/// A group of received events that were finished without a handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnhandledEvents {
    /// The name and version of the events.
    pub event: EventName,
    /// The handlers that have since got them through a catch-up.
    pub progress: Progress,
    /// The number of events.
    pub rows: u64,
    /// When the first was received.
    pub since: DateTime<Utc>,
}

pub(super) async fn missed(cx: &Context<'_, impl OutboxTools>) -> CheckResult {
    let groups = cx.store.unhandled_events().await?;
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let control = cx.store.control().await?;
    let mut missed = BTreeMap::<String, (u64, DateTime<Utc>)>::new();
    for UnhandledEvents { event, progress, rows, since } in groups {
        let names = [&*event.name];
        for handler in
            control.owed(&names, event.version).into_iter().filter(|id| !progress.contains_key(*id))
        {
            let (all, first) = missed.entry(handler.to_owned()).or_insert((0, since));
            *all += rows;
            *first = since.min(*first);
        }
    }
    let finding = |(handler, (rows, since)): (String, (u64, DateTime<Utc>))| {
        let start = since.to_rfc3339_opts(SecondsFormat::Secs, true);
        Finding::warning(
            "events-unhandled",
            format!(
                "events that were received before {} existed: {rows}, the oldest from {}",
                prose(&handler),
                time(since)
            ),
            "the handler gets them only through a catch-up, and they are purged when their retention ends",
            cx.store.command(&format!("catch-up --handler {} --unhandled --since {start}", shell(&handler))),
        )
    };
    Ok(missed.into_iter().map(finding).collect())
}
