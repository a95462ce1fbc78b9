//! The page of blocked ordering keys, and of the events that wait behind them.

use crate::{
    access::Permission,
    assets::icons::{REPLAY, icon},
    blocked,
    context::{Context, Cx},
    failure::Failure,
    filter::invalid,
    layout::{Page, Tab},
    params::link,
    parts::{ago, cause, event_name, hidden, shows_all, submission, when},
    shared::Snapshot,
    text::{at_least, counted},
};
use axum::Extension;
use maud::{Html, html};
use outbox_core::{
    RowId,
    operate::{BlockCause, BlockedKey, ListFilter, ListRequest, ListedRow, StateFilter},
};

/// The most keys that the page shows, unless all are requested.
const MAX_KEYS: usize = 100;
/// The most events that are shown for the expanded key.
const MAX_KEY_EVENTS: u32 = 5;

pub(crate) async fn show(Extension(cx): Cx) -> Result<Html, Failure> {
    let snapshot = cx.snapshot()?;
    let blocked = &snapshot.signals.blocked;
    let open = cx.params.get("key");
    cx.params.only(&["key", "cause", "all"])?;
    let chosen = cx.params.get("cause").unwrap_or_default();
    if !chosen.is_empty() && blocked.by_cause().iter().all(|(name, _)| *name != chosen) {
        return Err(invalid("cause", chosen));
    }
    let is_chosen = |key: &&BlockedKey| chosen.is_empty() || key.cause.as_str() == chosen;
    let mut keys: Vec<_> = snapshot.keys.iter().filter(is_chosen).collect();
    let rest = keys.split_off(if shows_all(&cx) { keys.len() } else { keys.len().min(MAX_KEYS) });
    let all =
        link("keys", [("cause", chosen), ("all", "1")].into_iter().filter(|(_, value)| !value.is_empty()));
    // The expanded key is moved to the top.
    let blocks = match open {
        Some(key) => blocked::of_key(&cx, key).await?,
        None => Vec::new(),
    };
    let own = blocks.first();
    let of_open = match open {
        Some(key) => first_events(&cx, key, own.map(|key| key.head)).await?,
        None => Vec::new(),
    };
    // Each handler with deliveries can block the same key.
    keys.retain(|key| !blocks.contains(key));
    keys.splice(0..0, &blocks);
    let n = blocked.keys().max(blocks.len() as u64);
    let title = match n {
        0 if blocked.is_complete => "No ordering key is blocked".to_owned(),
        0 => "No blocked ordering key was found".to_owned(),
        1 if blocked.is_complete => "1 ordering key is blocked".to_owned(),
        _ => format!("{} ordering keys are blocked", at_least(n, blocked.is_complete)),
    };
    let dead = snapshot.signals.total(outbox_core::operate::EventSignals::dead_letters);
    let main = html! {
        div.title {
            div {
                h1 { (title) }
                @if n > 0 {
                    p.lead { "Waiting behind them: " (counted(blocked.followers, blocked.is_complete, "event")) ". Other keys are not affected." }
                }
            }
            @if dead > 0 && blocked.dead > 0 && cx.may(Permission::Act) {
                div.buttons { a.button href="replay" { (icon(REPLAY)) " Replay the " @if dead > 1 { (at_least(dead, snapshot.has_all_dead())) " dead letters…" } @else { "dead letter…" } } }
            }
        }
        (chips(snapshot, chosen))
        @if let (Some(key), None) = (open, own) { (unblocked(key, &of_open)) }
        @if !keys.is_empty() { (table(&cx, snapshot, &keys, own, &of_open)) }
        @if !rest.is_empty() { p.pages { "These are the keys with the most waiting events. " a href=(all) { "Show the others too" } } }
        @if !snapshot.has_all_keys() {
            p.note { "Counting has stopped at its limit, so more keys may be blocked. To check one, search for it, and open it from its events." }
        }
    };
    Ok(Page::fixed("Blocked keys", Tab::Blocked).show(&cx, &main))
}

/// Loads the first unfinished events of an ordering key, in order. If `head`, the row that blocks the key, is in one
/// handler's own queue, loads only rows of that queue.
async fn first_events(cx: &Context, key: &str, head: Option<RowId>) -> Result<Vec<ListedRow>, Failure> {
    let mut filter = ListFilter::default();
    if let Some(head) = head.filter(|head| head.is_delivery()) {
        // The blocking delivery may have succeeded since the snapshot.
        let details = cx.shared.query(|store| async move { store.show(head, false).await }).await;
        filter.handler = details.ok().and_then(|details| details.row.handler);
    }
    filter.ordering_key = Some(key.to_owned());
    filter.state = StateFilter::Live;
    let request = ListRequest { limit: MAX_KEY_EVENTS, ..ListRequest::new(&filter) };
    Ok(cx.shared.list(&request).await?.rows)
}

fn chips(snapshot: &Snapshot, chosen: &str) -> Html {
    let blocked = &snapshot.signals.blocked;
    let causes = [
        ("", "All", blocked.keys()),
        ("dead", "Dead letter", blocked.dead),
        ("replaying", "Being replayed", blocked.replaying),
        ("backoff", "Retrying", blocked.backoff),
        ("unroutable", "No relay", blocked.unroutable),
    ];
    html! {
        @if blocked.keys() > 0 {
            div.chips {
                @for (name, title, n) in causes {
                    a.chip href=(link("keys", (!name.is_empty()).then_some(("cause", name)))) aria-current=[(name == chosen).then_some("true")] {
                        (title) " " (at_least(n, blocked.is_complete))
                    }
                }
            }
        }
    }
}

fn unblocked(key: &str, events: &[ListedRow]) -> Html {
    html! {
        section.card.text {
            h2 { code { (key) } }
            p { "This key is not blocked." }
            @if !events.is_empty() { p.chain { (chain(&events.iter().collect::<Vec<_>>(), 0)) @if events.len() >= MAX_KEY_EVENTS as usize { " → …" } } }
            p { a href=(link("events", [("state", "all"), ("key", key)])) { "All events of this key" } }
        }
    }
}

/// Renders events as a chain in delivery order, followed by how many of the total `all` aren't shown.
fn chain(events: &[&ListedRow], all: u64) -> Html {
    let more = all.saturating_sub(events.len() as u64);
    html! {
        @for (index, event) in events.iter().enumerate() {
            @if index > 0 { " → " }
            a.badge.waiting href={ "events/" (event.id) } { (event.id) " " (short(&event.event_type)) }
        }
        @if more > 0 { " → " (at_least(more, all < BlockedKey::MAX_FOLLOWERS)) " more" }
    }
}

/// Returns the part of an event name after the last dot.
fn short(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

fn table(
    cx: &Context,
    snapshot: &Snapshot,
    keys: &[&BlockedKey],
    open: Option<&BlockedKey>,
    events: &[ListedRow],
) -> Html {
    let most = snapshot.keys.first().map_or(1, |key| key.followers.max(1));
    html! {
        section.card {
            table.cards.keys {
                thead { tr {
                    th { "Key" } th { "Reason" } th { "Blocking event" } th.number { "Waiting events" } th { "Since" }
                    th { span.unseen { "Actions" } }
                } }
                tbody { @for key in keys {
                    @let is_open = open == Some(*key);
                    (row(cx, snapshot, key, most, is_open))
                    @if is_open { tr.open { td colspan="6" {
                        @let behind: Vec<_> = events.iter().filter(|event| is_behind(event.id, key.head)).collect();
                        p.chain {
                            a.badge.bad href={ "events/" (key.newest) } { (key.newest) " " (short(&key.event.name)) }
                            @if !behind.is_empty() { " → " }
                            (chain(&behind, key.followers))
                        }
                        p.muted { "They will be delivered in this order once the first one is dispatched or skipped." }
                    } } }
                } }
            }
        }
    }
}

/// Whether `row` was stored after `head` in the same table. In the table of deliveries, ids are negative and decrease.
fn is_behind(row: RowId, head: RowId) -> bool {
    row.is_delivery() == head.is_delivery() && row.0.unsigned_abs() > head.0.unsigned_abs()
}

fn row(cx: &Context, snapshot: &Snapshot, key: &BlockedKey, most: u64, is_open: bool) -> Html {
    let id = key.newest.to_string();
    let now = snapshot.now();
    let share = (key.followers * 100 / most).min(100);
    html! {
        tr.open[is_open] {
            th scope="row" { a.id href=(link("keys", [("key", &*key.key)])) { (key.key) } }
            td data-title="Reason" {
                (cause(key.cause))
                @if let BlockCause::Backoff { until } = key.cause { span.second { "next attempt " (ago(until, now)) } }
                @if key.cause == BlockCause::Unroutable { span.second { "Deploy a relay that handles this event. Then the key continues." } }
            }
            td data-title="Blocking event" {
                a.id href={ "events/" (id) } { (id) }
                span.second { (event_name(&key.event.name, key.event.version)) @if key.head.is_delivery() { ", for one handler" } }
            }
            td.number data-title="Waiting events" {
                strong { (at_least(key.followers, key.is_counted())) }
                svg.bar viewBox="0 0 100 4" preserveAspectRatio="none" aria-hidden="true" {
                    rect.all width="100" height="4" {} rect width=(share) height="4" {}
                }
            }
            td { (when(key.since, now)) }
            td.actions { @if cx.may(Permission::Act) { (buttons(key, &id)) } }
        }
    }
}

fn buttons(key: &BlockedKey, id: &str) -> Html {
    html! {
        @match key.cause {
            // The key unblocks itself when the replay succeeds. The replay's own page has the possible actions.
            BlockCause::Replaying => {}
            BlockCause::Backoff { .. } => {
                form method="post" action="retry" { (submission()) (hidden([("id", id)])) button.small { "Retry now" } }
            }
            BlockCause::Dead => {
                a.button.small href=(link("replay", [("id", id)])) { "Replay…" } " "
                a.button.small.bad href=(link("skip", [("id", id)])) { "Skip…" }
            }
            // Skipping is rarely right here, because the event was never tried.
            _ => a.quiet href=(link("skip", [("id", id)])) { "Skip…" }
        }
    }
}
