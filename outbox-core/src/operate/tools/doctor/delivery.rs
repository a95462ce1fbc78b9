//! Builds the findings for the problems that `problems.rs` detects, and checks blocked keys and due times.

use super::{
    CheckResult, Context, Diagnosis, Finding, OutboxTools, Subject, handlers, leases,
    problems::{AffectedRows, DeliveryProblems, LateRows},
    text::{prose, shell, time},
};
use crate::{
    ErrorClass, EventName,
    event::{MISSED_MESSAGES, REWOUND_PARTITION},
    operate::{BlockCause, BlockedKey, EventSignals, ListFilter, Outage, Signals, StateFilter},
};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of blocked ordering keys that the `doctor` command reads.
const MAX_KEYS: u32 = 1_000;
/// The most keys or row ids that one finding lists.
const MAX_LISTED: usize = 20;

pub(super) async fn check(cx: &Context<'_, impl OutboxTools>, diagnosis: &mut Diagnosis) {
    let mut uncertain = BTreeSet::new();
    let mut is_counted = true;
    match cx.store.signals().await {
        Ok(signals) => {
            let problems = DeliveryProblems::find(&signals, cx.options);
            diagnosis.add("rows that wait", waiting(cx, &signals, &problems).await);
            diagnosis.add("events that no relay reads", Ok(unroutable(cx, &signals, &problems.unroutable)));
            diagnosis.add("missing handlers", Ok(handlers::missing(cx, &problems.missing)));
            diagnosis.add("dead letters", Ok(dead_letters(cx, &problems.dead)));
            diagnosis.add("failing events", Ok(failing(cx, &problems.failing)));
            diagnosis.add("failing handlers", Ok(failing_handlers(cx, &problems.outages)));
            diagnosis.add("expired leases", leases::expired(cx, &signals).await);
            let is_uncertain = |event: &&EventSignals| event.dead.contains_key(&ErrorClass::Uncertain);
            uncertain.extend(signals.events.iter().filter(is_uncertain).map(EventSignals::event_name));
            is_counted = signals.blocked.is_complete;
        }
        Err(error) => diagnosis.add("rows that wait and dead letters", Err(error.into())),
    }
    diagnosis.add("blocked ordering keys", blocked(cx, &uncertain, is_counted).await);
    diagnosis.add("due times", stored_ahead(cx).await);
}

/// Returns the advice on what to do before replaying a dead letter.
fn advice_before_replay(is_uncertain: bool) -> &'static str {
    if is_uncertain {
        "fix the cause and check in the other system whether the effect has happened"
    } else {
        "fix the cause"
    }
}

/// The explanation and fix for late rows that no relay claims.
const NOT_CLAIMED: (&str, &str) = (
    "the running relays claim none of them: they may leave the event to a relay with more handlers, or hang",
    "check the logs of the relays; the line \"is left to other relays\" has the reason",
);
/// The explanation and fix for rows that are late because a dependency is down.
const UNAVAILABLE: (&str, &str) = (
    "a handler or a publication needs something that is down",
    "fix what the error names; the events are then delivered by themselves",
);
/// The explanation and fix for late rows that relays handle too slowly.
const TOO_SLOW: (&str, &str) = (
    "the relays don't keep up, or don't work",
    "check the health and logs of the relays; add relays or raise their `concurrency`",
);

fn no_relay(signals: &Signals, waiting: u64) -> Finding {
    let programs: Vec<_> = signals.away.keys().map(String::as_str).collect();
    let programs = if programs.is_empty() { String::new() } else { format!(" ({})", programs.join(", ")) };
    Finding::error(
        "no-relay",
        format!("no relay is running; rows waiting: {waiting}"),
        "nothing is delivered until a relay runs",
        format!("start the service that runs the relay{}, and check its log", prose(programs)),
    )
    .with_count(waiting, signals.events.iter().all(|event| event.is_complete), None)
}

async fn waiting(
    cx: &Context<'_, impl OutboxTools>,
    signals: &Signals,
    problems: &DeliveryProblems<'_>,
) -> CheckResult {
    if problems.without_relay > 0 {
        return Ok(vec![no_relay(signals, problems.without_relay)]);
    }
    let mut findings = Vec::new();
    for &LateRows { queue, is_unclaimed } in &problems.late {
        let event = queue.event;
        // Errors of class `unavailable` aren't in the attempt history, so they need a query.
        let outage = cx.store.unavailable_error(&queue.stored()).await?;
        let (why, fix) = match outage {
            Some(_) => UNAVAILABLE,
            None if is_unclaimed => NOT_CLAIMED,
            None => TOO_SLOW,
        };
        let (waiting, state) = if outage.is_some() {
            (event.backlog(), StateFilter::Backlog)
        } else {
            (event.ready, StateFilter::Ready)
        };
        let what = format!(
            "rows of {} due since {}: {}; running relays: {}{}",
            queue.title(),
            event.ready_since.map_or_default(time),
            waiting,
            signals.relays.len(),
            outage.map_or_default(|error| format!("; last error: {error}")),
        );
        let late = Finding::warning("late", what, why, fix.to_owned()).about(event.event_name());
        findings.push(late.with_count(waiting, event.is_complete, Some(queue.filter(state))));
    }
    Ok(findings)
}

fn unroutable(
    cx: &Context<'_, impl OutboxTools>,
    signals: &Signals,
    affected: &[AffectedRows<'_>],
) -> Vec<Finding> {
    let of_event = |rows: &AffectedRows<'_>| {
        let event = rows.event;
        let name = event.event_name();
        let sets = signals.relays.iter().filter_map(|relay| relay.handlers.get(&name));
        let live: BTreeSet<_> = sets.flatten().collect();
        let has_more = |ids: &BTreeSet<String>| ids.iter().any(|id| !live.contains(id));
        let away = signals.away.iter().find(|(_, handlers)| handlers.get(&name).is_some_and(has_more));
        let (missing, fix) = if let Some((program, _)) = away {
            let forget = cx.store.command(&format!("forget {}", shell(program)));
            let fix = format!(
                "start {}, which also handles it; if it was removed for good, and the programs that take over its handlers have started, run `{forget}`, with `--retire` if none does",
                prose(program)
            );
            (format!("no running relay has all handlers of {name}"), fix)
        } else if signals.relays.iter().any(|relay| relay.handlers.contains_key(&name)) {
            let list = cx.store.command("handlers");
            let fix = format!(
                "start a relay with the missing handlers, or retire them; `{list}` shows which are stopped"
            );
            (format!("no running relay has all handlers of {name}, or can hand it over"), fix)
        } else {
            let list = cx.store.command(&format!("list --live --event {}", shell(&name.to_string())));
            let fix = format!(
                "deploy a relay that handles or `.ignore`s {}; list them with `{list}`",
                prose(&name)
            );
            (format!("no running relay handles {name}"), fix)
        };
        Finding::error(
            "event-unroutable",
            format!("{missing}; rows waiting: {}", rows.count),
            "they wait until such a relay runs, and block their ordering keys",
            fix,
        )
        .about(name)
        .with_count(rows.count, rows.is_complete, Some(rows.filter.clone()))
    };
    affected.iter().map(of_event).collect()
}

fn dead_letters(cx: &Context<'_, impl OutboxTools>, affected: &[AffectedRows<'_>]) -> Vec<Finding> {
    let of_event = |rows: &AffectedRows<'_>| {
        let event = rows.event;
        let list = |class| Some(ListFilter { class, ..rows.filter.clone() });
        if let Some(finding) = jumps(cx, event) {
            return vec![finding.with_count(rows.count, rows.is_complete, list(None))];
        }
        let name = event.event_name().to_string();
        let since = event.dead_since.map_or_default(time);
        let of_class = |(class, n): (&ErrorClass, &u64)| {
            let filter = format!("--event {} --class {class}", shell(&name));
            Finding::warning(
                "dead-letters",
                format!("dead letters of {name}, class {class}: {n}; the oldest of {name} since {since}"),
                "they aren't delivered unless you replay them",
                format!(
                    "list them with `{}`, {}, then run `{}` or `{}`",
                    cx.store.command(&format!("list --replayable {filter}")),
                    advice_before_replay(*class == ErrorClass::Uncertain),
                    cx.store.command(&format!("replay {filter} --reason '…'")),
                    cx.store.command("skip ID --reason '…'"),
                ),
            )
            .about(Subject { class: Some(*class), ..event.event_name().into() })
            .with_count(*n, rows.is_complete, list(Some(*class)))
        };
        event.dead.iter().map(of_class).collect::<Vec<_>>()
    };
    affected.iter().flat_map(of_event).collect()
}

/// Returns a finding if the event's dead letters are a consumer's reports of missed or rewound offsets. Replaying such
/// reports doesn't help.
fn jumps(cx: &Context<'_, impl OutboxTools>, event: &EventSignals) -> Option<Finding> {
    let name = event.event_name();
    let since = time(event.dead_since?);
    let what = |what: &str| format!("{what}; reports: {}, the oldest since {since}", event.dead_letters());
    let fix = |action: &str| {
        let list = cx.store.command(&format!("list --replayable --event {name}"));
        format!(
            "list the reports with `{list}`, {action}, then run `{}`",
            cx.store.command("skip ID --reason '…'")
        )
    };
    let finding = if name == MISSED_MESSAGES.event_name() {
        Finding::error(
            "messages-missed",
            what("the broker deleted messages before the consumer received them"),
            "their events were never handled",
            fix("let the producer send the messages again"),
        )
    } else if name == REWOUND_PARTITION.event_name() {
        Finding::warning(
            "partition-rewound",
            what("a partition or stream went back to offsets that the consumer had received"),
            "after a reset of offsets, events were handled again; if it was created again, its last messages may be lost",
            fix("check for repeated effects or lost messages"),
        )
    } else {
        return None;
    };
    Some(finding.about(name))
}

fn failing(cx: &Context<'_, impl OutboxTools>, affected: &[AffectedRows<'_>]) -> Vec<Finding> {
    let of_event = |rows: &AffectedRows<'_>| {
        let event = rows.event;
        let name = event.event_name().to_string();
        let since = event.failing_since.map_or_default(time);
        Finding::warning(
            "failing",
            format!(
                "events of {name} that have failed for ten minutes or longer: {}; the first since {since}",
                event.failing
            ),
            "they are retried for three days by default, and block their ordering keys",
            format!(
                "see the errors with `{}` and fix the cause; the events are then delivered by themselves",
                cx.store.command(&format!("list --live --failed --event {}", shell(&name)))
            ),
        )
        .about(event.event_name())
        .with_count(rows.count, rows.is_complete, Some(rows.filter.clone()))
    };
    affected.iter().map(of_event).collect()
}

fn failing_handlers(cx: &Context<'_, impl OutboxTools>, outages: &[&Outage]) -> Vec<Finding> {
    let of_outage = |outage: &Outage| {
        let Outage { handler, tenant, backlog, behind, error, .. } = outage;
        let (of_tenant, flag) = tenant
            .as_ref()
            .map_or_default(|tenant| (format!(" for {tenant:?}"), format!(" --tenant={}", shell(tenant))));
        Finding::warning(
            "handler-failing",
            format!(
                "{handler} has failed{of_tenant} since {}; rows waiting: {backlog}{}{}; last error: {error}",
                time(outage.since),
                if outage.is_complete { "" } else { " or more" },
                if *behind > 0 { format!(", and {behind} behind them") } else { String::new() },
            ),
            "these events are retried, and later ones of their ordering keys wait",
            format!(
                "fix the cause; the events are then delivered by themselves. List them with `{}`",
                cx.store.command(&format!("list --waits-for {}{flag}", shell(handler)))
            ),
        )
        .about(outage.event.clone())
        .with_count(*backlog, outage.is_complete, Some(outage.filter.clone()))
    };
    outages.iter().copied().map(of_outage).collect()
}

/// Finds rows that aren't due yet only because the database's clock was ahead when they were stored.
async fn stored_ahead(cx: &Context<'_, impl OutboxTools>) -> CheckResult {
    let mut rows = cx.store.stored_ahead().await?;
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let count = rows.len() as u64;
    rows.sort_by_key(|id| id.0.unsigned_abs());
    rows.truncate(MAX_LISTED);
    let ids: Vec<_> = rows.iter().map(ToString::to_string).collect();
    let finding = Finding::warning(
        "clock-was-ahead",
        format!("rows that were stored while the database's clock was ahead: at least {count}"),
        "they wait until the clock has that time again, and so do later events of their ordering keys",
        format!(
            "a running relay makes them due within a minute. Otherwise run `{}`, and examine again for more",
            cx.store.command(&format!("retry-now {}", ids.join(" ")))
        ),
    );
    Ok(vec![finding.about(Subject { rows, ..Subject::default() }).with_count(count, false, None)])
}

/// Reports blocked ordering keys, grouped so that one command fixes each group. `uncertain` names the events with dead
/// letters of class `uncertain`, whose handler call may or may not have taken effect. `is_counted` is false if the store's
/// check of the keys stops at a limit.
async fn blocked(
    cx: &Context<'_, impl OutboxTools>,
    uncertain: &BTreeSet<EventName>,
    is_counted: bool,
) -> CheckResult {
    let mut groups: BTreeMap<(bool, EventName), Vec<BlockedKey>> = BTreeMap::new();
    let keys = cx.store.blocked_keys(MAX_KEYS).await?;
    let is_complete = is_counted && keys.len() < MAX_KEYS as usize;
    for key in keys {
        // Rows in backoff and replays unblock their keys without help. Other checks already report rows that block no
        // other row, and deliveries whose handler is missing.
        let is_unroutable = key.cause == BlockCause::Unroutable && !key.head.is_delivery();
        if key.followers > 0 && (key.cause == BlockCause::Dead || is_unroutable) {
            groups.entry((key.cause == BlockCause::Dead, key.event.clone())).or_default().push(key);
        }
    }
    let finding = |((is_dead, event), keys): (&(bool, EventName), &Vec<BlockedKey>)| {
        let before_replay = is_dead.then(|| advice_before_replay(uncertain.contains(event)));
        blocked_group(cx, before_replay, event, keys, is_complete)
    };
    Ok(groups.iter().map(finding).collect())
}

fn blocked_group(
    cx: &Context<'_, impl OutboxTools>,
    before_replay: Option<&str>,
    event: &EventName,
    keys: &[BlockedKey],
    is_complete: bool,
) -> Finding {
    let has_more = keys.len() > MAX_LISTED || !is_complete;
    let named = &keys[..keys.len().min(MAX_LISTED)];
    let rows: Vec<_> = named.iter().map(|key| key.newest.to_string()).collect();
    let rows = rows.join(" ");
    let (cause, fix) = if let Some(before_replay) = before_replay {
        let skip = cx.store.command(&format!("skip {rows} --reason '…'"));
        let dead = if has_more { format!("--event {}", shell(&event.to_string())) } else { rows };
        let replay = cx.store.command(&format!("replay {dead} --reason '…'"));
        ("dead letters", format!("{before_replay}, then run `{replay}` or `{skip}`"))
    } else {
        // No `skip`: these events are healthy, and usually wait for a deploy.
        (
            "unroutable rows",
            format!(
                "start or deploy a relay that handles or `.ignore`s {}; it then delivers them",
                prose(event)
            ),
        )
    };
    let blocked: Vec<_> = named.iter().map(|key| format!("{:?} (row {})", key.key, key.newest)).collect();
    let waiting = keys.iter().map(|key| key.followers).sum();
    Finding::error(
        "key-blocked",
        format!(
            "{cause} of {event} block ordering keys since {}: {}{}; rows waiting: {waiting}{}",
            keys.iter().map(|key| key.since).min().map_or_default(time),
            blocked.join(", "),
            if has_more { " and more" } else { "" },
            if is_complete { "" } else { " or more" },
        ),
        "later events of these keys aren't delivered until the blocking rows are dispatched or skipped",
        fix,
    )
    .about(Subject { rows: named.iter().map(|key| key.newest).collect(), ..event.clone().into() })
    .with_count(waiting, is_complete, None)
}
