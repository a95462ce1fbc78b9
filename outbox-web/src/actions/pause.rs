//! Pauses everything, an event, a handler, or the events with a header.

use super::Fields;
use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
    params::Params,
    parts::{hidden, paused_by, reason_field, submission},
    shared::Snapshot,
    text::counted,
};
use axum::{
    Extension, Form,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use maud::html;
use outbox_core::{
    operate::{EventSignals, HeaderFilter, OperateError, Pause, PauseEntry},
    spi::parse_event,
};

/// Parses what to pause from a query string or a form. Also returns the field's name and value, for the next form.
pub(super) fn target(fields: &Params) -> Result<(Pause, (&'static str, String)), Failure> {
    let named = fields.0.iter().filter(|(name, _)| !["reason", "seen"].contains(&&**name));
    let named: Vec<_> = named.map(|(name, value)| (&**name, value.trim())).collect();
    match named[..] {
        [("event", name)] if !name.is_empty() => {
            let (name, _) = parse_event(name);
            Ok((Pause::Event(name.clone()), ("event", name)))
        }
        [("handler", id)] if !id.is_empty() => {
            Ok((Pause::Handler(id.to_owned()), ("handler", id.to_owned())))
        }
        [("header", text)] => match text.parse::<HeaderFilter>() {
            Ok(header) => Ok((Pause::Header(header.clone()), ("header", header.to_string()))),
            Err(problem) => Err(Failure::bad_request(format!("header {problem}."))),
        },
        [("all", "1")] => Ok((Pause::All, ("all", "1".to_owned()))),
        _ => Err(Failure::bad_request(
            "It needs one of event=NAME, handler=ID, header=NAME=VALUE and all=1, and nothing else.",
        )),
    }
}

/// Reads the stored entry of a pause from the database, because the cached snapshot can be stale.
pub(super) async fn current(cx: &Context, pause: &Pause) -> Result<Option<PauseEntry>, Failure> {
    let control = cx.shared.query(|store| async move { store.control().await }).await?;
    Ok(control.pauses_like(pause).next().cloned())
}

/// Returns a token that identifies the pause shown on a page. The form sends the token back, so that a concurrent
/// change is detected.
pub(super) fn version_token(entry: Option<&PauseEntry>) -> String {
    entry.map_or_default(|entry| entry.since.timestamp_micros().to_string())
}

/// Why a submitted pause form is rejected and shown again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Problem {
    NoReason,
    /// The stored pause has changed since the page was opened.
    Changed,
}

pub(crate) async fn check(Extension(cx): Cx) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let (pause, _) = target(&cx.params)?;
    OperateError::check_pause(&pause)?;
    let entry = current(&cx, &pause).await?;
    confirmation_page(&cx, &cx.params, entry.as_ref(), None)
}

pub(crate) async fn run(Extension(cx): Cx, Form(fields): Fields) -> Result<Response, Failure> {
    cx.require(Permission::Act)?;
    let fields = Params(fields);
    let (pause, _) = target(&fields)?;
    let entry = current(&cx, &pause).await?;
    let by = cx.operator.name();
    let is_unchanged = version_token(entry.as_ref()) == fields.get("seen").unwrap_or_default();
    let Some(reason) = fields.get("reason") else {
        return confirmation_page(
            &cx,
            &fields,
            entry.as_ref(),
            Some(if is_unchanged { Problem::NoReason } else { Problem::Changed }),
        );
    };
    let is_same = |entry: &PauseEntry| entry.by == by && entry.reason.as_deref() == Some(reason);
    if !is_unchanged && !entry.as_ref().is_some_and(is_same) {
        return confirmation_page(&cx, &fields, entry.as_ref(), Some(Problem::Changed));
    }
    // A form that was sent twice changes nothing.
    if is_unchanged {
        let reason = reason.to_owned();
        let paused = cx.change(|cx| async move {
            cx.shared.store.pause(&pause, cx.operator.name(), Some(&reason)).await?;
            cx.report("pause", &pause.to_string(), Some(&reason));
            Ok(())
        });
        paused.await?;
    }
    Ok(Redirect::to("relays").into_response())
}

fn confirmation_page(
    cx: &Context,
    fields: &Params,
    entry: Option<&PauseEntry>,
    problem: Option<Problem>,
) -> Result<Response, Failure> {
    let (pause, (name, value)) = target(fields)?;
    let snapshot = cx.snapshot()?;
    let title = match entry {
        Some(_) => format!("Replace the pause of {pause}?"),
        None => format!("Pause {pause}?"),
    };
    let reason = fields.get("reason").unwrap_or_default();
    let missing = problem.filter(|problem| *problem == Problem::NoReason).map(|_| "Say why, and until when.");
    let main = html! {
        p.path { a href="relays" { "Relays" } }
        h1 { (title) }
        @if problem == Some(Problem::Changed) {
            p.problem role="alert" {
                "Nothing was changed. "
                @match entry {
                    Some(entry) => { (entry.by) " has paused it since you opened the page." }
                    None => "The pause that you saw has ended.",
                }
            }
        }
        @if let Some(entry) = entry {
            p.lead {
                (paused_by(entry, snapshot.now())) " If you continue, your name and reason replace these. Delivery stays paused."
            }
        } @else if pause.header().is_some() {
            p.lead { "Nothing has been changed yet. The events with this header will wait until you resume it. Saving events goes on." }
        } @else {
            p.lead {
                "Nothing has been changed yet. " (waiting(&pause, snapshot))
                " and all later ones will wait until you resume it. Saving events goes on."
            }
        }
        @if let Some(warning) = unknown(&pause, snapshot) { p.problem { (warning) } }
        form.act.narrow method="post" action="pause" {
            (submission())
            (hidden([(name, &*value), ("seen", &version_token(entry))]))
            (reason_field(reason, true, missing))
            div.buttons {
                button.primary {
                    @if let Some(entry) = entry { "Replace the pause by " (entry.by) } @else { "Pause " (pause) }
                }
                a.button href="relays" { "Cancel" }
            }
        }
    };
    let status = match problem {
        None => StatusCode::OK,
        Some(Problem::NoReason) => StatusCode::UNPROCESSABLE_ENTITY,
        Some(Problem::Changed) => StatusCode::CONFLICT,
    };
    Ok((status, Page::fixed(&title, Tab::Relays).show(cx, &main)).into_response())
}

/// Formats the number of unfinished events that a pause affects.
fn waiting(pause: &Pause, snapshot: &Snapshot) -> String {
    let signals = &snapshot.signals;
    let events: Vec<_> = match pause {
        Pause::Event(name) => signals.events.iter().filter(|event| event.event_type == *name).collect(),
        Pause::Handler(id) => {
            let own = signals.handlers.iter().filter(|handler| handler.id == *id || handler.name() == id);
            own.flat_map(|handler| handler.shared.iter().chain(&handler.deliveries)).collect()
        }
        _ => signals.events.iter().collect(),
    };
    let is_complete = events.iter().all(|event| event.is_complete);
    counted(events.into_iter().map(EventSignals::unfinished).sum(), is_complete, "unfinished event")
}

/// Returns a warning if the paused event or handler is unknown, which suggests a typo.
fn unknown(pause: &Pause, snapshot: &Snapshot) -> Option<&'static str> {
    let signals = &snapshot.signals;
    let mut sets = signals.relays.iter().flat_map(|relay| &relay.handlers);
    match pause {
        Pause::Handler(id) if !sets.any(|(_, ids)| ids.contains(id)) => {
            Some("No live relay has a handler with this name. Check the spelling.")
        }
        Pause::Event(name)
            if !sets.any(|(event, _)| event.name == *name)
                && signals.events.iter().all(|event| event.event_type != *name) =>
        {
            Some("No live relay handles an event with this name, and none is stored. Check the spelling.")
        }
        _ => None,
    }
}
