//! The errors of operator actions, and the validation of their text arguments.

use super::{EraseReport, LeftOut};
use crate::{
    event::EventName,
    printed::key_list,
    printed::shell,
    row::{MAX_REASON, RowId, Status},
    store::{Pause, StoreError, catch_up::Repeats},
};

/// An operator action that was refused or failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperateError {
    /// The row doesn't exist.
    #[error("outbox row {0} not found; {why}", why = why_missing(*.0))]
    NotFound(RowId),
    /// The row's state doesn't allow the action.
    #[error("outbox row {id} is {status}, {problem}")]
    State {
        /// The row.
        id: RowId,
        /// The row's status.
        status: Status,
        /// Why the action is not allowed, and what to do instead.
        problem: &'static str,
    },
    /// The operator's name, the reason or the paused name cannot be stored.
    #[error("{what} must have 1 to {limit} characters and no NUL")]
    Text {
        /// A description of the rejected argument, such as "the reason".
        what: &'static str,
        /// The maximum length of the rejected argument.
        limit: usize,
    },
    /// A pause was requested for a single version of an event. Only all versions together can be paused.
    #[error("all versions of an event are paused together; use {} instead of {event}", event.name)]
    Version {
        /// The event name as it was given, with its version.
        event: EventName,
    },
    /// No running relay has the requested publication, or the publication doesn't send the requested event.
    #[error("no live relay has a publication {id:?}{}; check the name, and start a relay with it",
        event.as_ref().map_or_default(|event| format!(" that sends {event}")))]
    Publication {
        /// The id of the publication.
        id: String,
        /// The requested event name, if any.
        event: Option<String>,
    },
    /// More events match than the limit allows.
    #[error(
        "more than {limit} events match, so nothing was changed; choose a shorter time, or raise the limit"
    )]
    TooMany {
        /// The maximum number of events that the request allowed.
        limit: u32,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// No handler has this id.
    #[error("no relay has registered a handler {id:?}; {}", suggestion_or(nearest.as_deref(), "start a relay with it"))]
    Handler {
        /// The unknown handler id.
        id: String,
        /// The most similar known handler id, as a suggestion.
        nearest: Option<String>,
    },
    /// The handler doesn't subscribe to the requested event, or all its subscriptions have been ended.
    #[error("handler {id} isn't subscribed to {}; {}", event.as_deref().unwrap_or("any event"),
        suggestion_or(nearest.as_deref(), "start a relay with it"))]
    NotOwed {
        /// The handler.
        id: String,
        /// The requested event name, if any.
        event: Option<String>,
        /// The most similar event name that the handler subscribes to, as a suggestion.
        nearest: Option<String>,
    },
    /// A handler's subscription can't be ended, because a running relay still has the handler.
    #[error(
        "a running relay still has handler {id}; deploy a build without it first, or pause it with `outbox pause`"
    )]
    Running {
        /// The handler.
        id: String,
    },
    /// Some events weren't published again, because relays kept handling their ordering keys.
    #[error("{events} events are published again, but not all of {} ordering keys, which relays were handling for a minute; relays keep trying", keys.len())]
    BusyKeys {
        /// The number of events that are published again.
        events: u64,
        /// The ordering keys whose events weren't all published again, because relays kept handling those keys.
        keys: Vec<String>,
    },
    /// The name to pause is a wildcard pattern. Pauses match only exact names, so nothing would be paused.
    #[error(
        "{name:?} is a pattern, and a pause needs a whole name; `outbox pause` pauses each name that matches"
    )]
    Pattern {
        /// The pattern.
        name: String,
    },
    /// Some retained events were omitted and weren't published again.
    #[error(
        "events published again: {events}; left out, although still kept: {left_out}. These rows won't be published again; `outbox show ID` shows the state of each"
    )]
    LeftOut {
        /// The number of events that are published again.
        events: u64,
        /// The events that were omitted.
        left_out: LeftOut,
    },
    /// Another process has taken over this catch-up (delivering past events to one handler), because this process was
    /// too slow or another catch-up of the handler has begun.
    #[error(
        "a relay or another command has continued the catch-up of {id}, and finishes it; a dry run names the events that it leaves out"
    )]
    TakenOver {
        /// The handler.
        id: String,
    },
    /// A catch-up would give its handler events that it has had, or may have had.
    #[error(
        "the catch-up can repeat effects of {id}, also with `Tx`, so it wasn't started. Selected events: {events}. {} To repeat \
         them, add `--repeat`, or set `CatchUp::repeat`",
        repeats.describe("--until")
    )]
    Repeats {
        /// The handler.
        id: String,
        /// The number of selected events.
        events: u64,
        /// The repeats among them.
        repeats: Box<Repeats>,
    },
    /// A catch-up would reorder some ordering keys. It selects only a part of them, and their waiting deliveries would come first. Or
    /// it selects an event that was received without a handler, and an earlier one is unfinished.
    #[error(
        "{id} has waiting deliveries or unfinished earlier events that the catch-up would reorder, so nothing was started. Their \
         ordering keys: {}. Try again when they are finished or skipped. Deliveries don't prevent a catch-up that selects all events \
         up to now",
        key_list(keys)
    )]
    WaitingDeliveries {
        /// The handler.
        id: String,
        /// The first thousand of these keys.
        keys: Vec<String>,
    },
    /// A program can't be forgotten, because no other program has some of its handlers.
    #[error(
        "only {program} has {}; start the programs that replace it first. If these handlers are gone for good, add `--retire`, \
         and they lose their events",
        handlers.join(", ")
    )]
    OwnHandlers {
        /// The program.
        program: String,
        /// The ids of the handlers.
        handlers: Vec<String>,
    },
    /// No relay has announced a backfill with this name.
    #[error("no relay has announced a backfill {name:?}; {}",
        suggestion_or(nearest.as_deref(), "add it with `StartOptions::backfill` on a SQL store, and deploy that build"))]
    Backfill {
        /// The unknown name.
        name: String,
        /// The most similar announced name, as a suggestion.
        nearest: Option<String>,
    },
    /// The live relays have different builds of the backfill, so a run could get the wrong one.
    #[error(
        "the running relays differ in the revision, the table or the receivers of the backfill {name:?}; start it when the deploy has ended"
    )]
    BackfillDiffers {
        /// The name of the backfill.
        name: String,
    },
    /// The backfill has no run that could be cancelled.
    #[error("the backfill {name:?} isn't running; `outbox backfill list` shows the runs")]
    BackfillNotRunning {
        /// The name of the backfill.
        name: String,
    },
    /// The conditions of an erasure are invalid.
    #[error("nothing was erased: {problem}")]
    Selection {
        /// What is wrong with the conditions.
        problem: &'static str,
    },
    /// The events that match an erasure belong to several tenants or sources, so they are about several people.
    #[error(
        "the erasure is refused, because the matching events belong to several tenants or sources: {values:?}; select one with `--header {}=VALUE`",
        shell(header)
    )]
    Ambiguous {
        /// The header that names the tenant or the source.
        header: String,
        /// The first ten of its values.
        values: Vec<String>,
    },
    /// No event matches an erasure, but one differs from its conditions only in case, in surrounding white space or by a plural.
    #[error(
        "nothing was erased, because names and values must match exactly, including their case. If this is the same person, repeat it as `{stored}`"
    )]
    Misspelled {
        /// The arguments of the `outbox` command that select that event.
        stored: String,
    },
    /// An erasure has deleted what it could, and matching events stay. The report lists them.
    #[error("the erasure is incomplete. {}", .0.remedies())]
    Incomplete(Box<EraseReport>),
}

fn suggestion_or(nearest: Option<&str>, otherwise: &str) -> String {
    nearest.map_or_else(|| otherwise.to_owned(), |nearest| format!("did you mean {nearest:?}?"))
}

/// Maximum length of an operator's name, in characters.
const MAX_OPERATOR_CHARS: usize = 200;
/// Maximum length of an event name or a handler id, in bytes.
const MAX_PAUSED_NAME_BYTES: usize = 200;
/// Maximum length of a paused header with its value, in bytes.
const MAX_PAUSED_HEADER_BYTES: usize = 1_000;

impl OperateError {
    /// Checks the operator's name and reason before anything is written.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`].
    #[doc(hidden)]
    pub fn check_texts(by: &str, reason: Option<&str>) -> Result<(), Self> {
        let fits = |text: &str, limit| (1..=limit).contains(&text.chars().count()) && !text.contains('\0');
        if !fits(by, MAX_OPERATOR_CHARS) {
            return Err(Self::Text { what: "the operator's name", limit: MAX_OPERATOR_CHARS });
        }
        if reason.is_some_and(|reason| !fits(reason, MAX_REASON)) {
            return Err(Self::Text { what: "the reason", limit: MAX_REASON });
        }
        Ok(())
    }

    /// Rejects names that can't match any event or handler, so that no pause is silently without effect.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`], [`OperateError::Version`].
    #[doc(hidden)]
    pub fn check_pause(pause: &Pause) -> Result<(), Self> {
        let name = pause.name();
        let limit = if pause.header().is_some() { MAX_PAUSED_HEADER_BYTES } else { MAX_PAUSED_NAME_BYTES };
        if !(1..=limit).contains(&name.len()) || name.contains('\0') {
            return Err(Self::Text { what: "the paused name", limit });
        }
        if pause.is_pattern() {
            return Err(Self::Pattern { name: name.to_owned() });
        }
        match name.parse() {
            Ok(event) if matches!(pause, Pause::Event(_)) => Err(Self::Version { event }),
            _ => Ok(()),
        }
    }
}

fn why_missing(id: RowId) -> &'static str {
    if id.is_delivery() {
        "a delivery is deleted when a catch-up replaces it, when its handler is retired or succeeds at the first attempt, and by a purge; show its event to see the outcome"
    } else {
        "it may have been purged"
    }
}
