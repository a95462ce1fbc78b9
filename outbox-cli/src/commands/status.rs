//! `outbox status`.

use super::{Context, backfill, handlers};
use crate::{
    failure::{Exit, Failure},
    json,
    table::{Table, at_least, cell, count, optional, optional_time, span, time},
};
use outbox_core::operate::{BlockCause, BlockedKey, EventSignals, HandlerSignals, Pause, Signals};
use std::cmp::Reverse;

/// The maximum number of blocked ordering keys to read from the store.
const MAX_KEYS: u32 = 1_000;
const MAX_LISTED_KEYS: usize = 20;

/// Maximum number of failing handlers and tenants to list.
const MAX_LISTED_OUTAGES: usize = 20;

pub(super) async fn run(context: &mut Context<'_>) -> Result<Exit, Failure> {
    let signals = handlers::signals(context).await?;
    let mut keys = match signals.blocked.keys() {
        0 => Vec::new(),
        _ => context.target.store.blocked_keys(MAX_KEYS).await?,
    };
    // Most keys have only an event that is retried, and hold up nothing.
    keys.sort_by_key(|key| Reverse(key.followers));
    keys.truncate(MAX_LISTED_KEYS);
    let url = context.target.url.clone();
    let warnings = handlers::warnings(&signals, &*context.target.store);
    context.print(|| text(&url, &signals, &keys, warnings), || json::status(&signals, &keys));
    Ok(Exit::Success)
}

fn text(url: &str, signals: &Signals, keys: &[BlockedKey], warnings: Vec<String>) -> String {
    let relays: Vec<_> = signals.relays.iter().map(|relay| cell(&relay.name)).collect();
    let stopped: Vec<_> = signals.away.keys().map(|program| cell(program)).collect();
    let summary = format!(
        "database  {url}\ntime      {} UTC\nrelays    {}{}\nlag       {}",
        time(signals.at),
        if relays.is_empty() { "none".to_owned() } else { relays.join(", ") },
        if stopped.is_empty() { String::new() } else { format!("\nstopped   {}", stopped.join(", ")) },
        span(signals.lag()),
    );
    let mut parts = vec![summary];
    let tables = [
        outages(signals),
        events(signals),
        handlers::table(signals, needs_attention),
        dead_letters(signals),
        blocked(signals, keys),
        pauses(signals),
        backfill::table(&signals.backfills),
    ];
    parts.extend(tables.into_iter().flatten().chain(warnings));
    if signals.events.is_empty() {
        parts.insert(1, "no unfinished rows and no dead letters".to_owned());
    }
    parts.join("\n\n")
}

fn needs_attention(handler: &HandlerSignals) -> bool {
    handler.backlog() + handler.dead_letters() > 0 || (!handler.is_running && handler.retired_by.is_none())
}

fn events(signals: &Signals) -> Option<String> {
    let has_all_failing = signals.total(|event| event.failing) < u64::from(EventSignals::MAX_COUNTED);
    // A pause of a handler or a header postpones rows like a failure.
    let postpones =
        signals.pauses.iter().any(|entry| matches!(entry.pause, Pause::Handler(_) | Pause::Header(_)));
    let mut table = Table::new(&[
        "EVENT",
        "READY",
        "BLOCKED",
        if postpones { "RETRYING OR PAUSED" } else { "RETRYING" },
        "SCHEDULED",
        "CLAIMED",
        "LEASE EXPIRED",
        "FAILING",
        "DEAD",
        "ROUTABLE",
        "OLDEST UNFINISHED (UTC)",
    ]);
    for event in &signals.events {
        let counts =
            [event.ready, event.blocked, event.retrying, event.scheduled, event.claimed, event.expired];
        let mut cells = vec![cell(&event.event_name().to_string())];
        cells.extend(counts.iter().map(|n| at_least(*n, event.is_complete)));
        cells.push(at_least(event.failing, has_all_failing));
        cells.push(at_least(event.dead_letters(), signals.has_all_dead()));
        cells.push(event.is_routable.map_or("?", |routable| if routable { "yes" } else { "no" }).to_owned());
        cells.push(optional_time(event.oldest));
        table.add(cells);
    }
    (!table.is_empty()).then(|| table.text())
}

fn outages(signals: &Signals) -> Option<String> {
    let mut table =
        Table::new(&["FAILING HANDLER", "TENANT", "BACKLOG", "BEHIND", "SINCE (UTC)", "LAST ERROR"]);
    for outage in signals.outages.iter().take(MAX_LISTED_OUTAGES) {
        table.add(vec![
            cell(&outage.handler),
            optional(outage.tenant.as_deref()),
            at_least(outage.backlog, outage.is_complete),
            if outage.behind > 0 {
                at_least(outage.behind, signals.blocked.is_complete)
            } else {
                "-".to_owned()
            },
            time(outage.since),
            cell(&outage.error),
        ]);
    }
    let more = match signals.outages.len().saturating_sub(MAX_LISTED_OUTAGES) {
        0 => String::new(),
        n => format!("\nand {n} more, which --json lists"),
    };
    (!table.is_empty()).then(|| table.without_empty("TENANT").without_empty("BEHIND").text() + &more)
}

fn dead_letters(signals: &Signals) -> Option<String> {
    let mut table = Table::new(&["DEAD LETTERS", "CLASS", "COUNT", "OLDEST OF EVENT (UTC)"]);
    for event in &signals.events {
        for (class, n) in &event.dead {
            table.add(vec![
                cell(&event.event_name().to_string()),
                class.to_string(),
                at_least(*n, signals.has_all_dead()),
                optional_time(event.dead_since),
            ]);
        }
    }
    (!table.is_empty()).then(|| table.text())
}

fn blocked(signals: &Signals, keys: &[BlockedKey]) -> Option<String> {
    let mut table = Table::new(&["BLOCKED KEY", "BY ROW", "EVENT", "CAUSE", "SINCE (UTC)", "ROWS WAITING"]);
    // An event that is retried alone holds up nothing.
    for key in keys.iter().filter(|key| key.followers > 0 || !matches!(key.cause, BlockCause::Backoff { .. }))
    {
        table.add(vec![
            cell(&key.key),
            key.newest.to_string(),
            cell(&key.event.to_string()),
            key.cause.as_str().to_owned(),
            time(key.since),
            at_least(key.followers, key.is_counted()),
        ]);
    }
    let total = signals.blocked.keys();
    let bound = if signals.blocked.is_complete { "" } else { "at least " };
    let mut lines = Vec::new();
    if !table.is_empty() {
        lines.push(table.text());
    }
    if total > keys.len() as u64 || !signals.blocked.is_complete {
        lines.push(format!("{bound}{} in total", count(total, "blocked key")));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

fn pauses(signals: &Signals) -> Option<String> {
    let mut table = Table::new(&["PAUSED", "SINCE (UTC)", "BY", "REASON"]);
    for entry in &signals.pauses {
        table.add(vec![
            cell(&entry.pause.to_string()),
            time(entry.since),
            cell(&entry.by),
            optional(entry.reason.as_deref()),
        ]);
    }
    (!table.is_empty()).then(|| table.text())
}
