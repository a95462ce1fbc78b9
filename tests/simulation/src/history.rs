//! What happened in a run, as users and operators can see it. The checker gets nothing else.

use crate::scenario::{Build, Event, Fault, Handler, Outcome, Program, Side, StoreCall};
use std::fmt;

/// A process with one relay or consumer. They are numbered in the order of their launches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    pub(crate) number: usize,
    pub(crate) program: Program,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Entry {
    Saved(usize, Event),
    Launched(Process, Build),
    /// The relay has finished its start, and claims.
    Started(Process),
    Stopped(Process),
    Crashed(Process),
    /// A call of its store meets a fault.
    Disturbed(Process, StoreCall, Fault),
    /// A relay has panicked, or a start or a command has failed although the store works.
    Failed(String),
    /// With one event, or with those of a batch.
    Called(Process, Handler, Vec<usize>),
    /// The fencing token of an event in the call that has just begun. A publication gets none.
    Fenced(Process, Handler, usize, i64),
    /// A call with this fencing token has its effect, although it was cancelled at the end of its lease.
    Outlived(Process, Handler, usize, i64),
    Returned(Process, Handler, usize, Outcome),
    /// The transaction of a call with `Tx` is committed for this event, or a handler has got the result of its step.
    Committed(Process, Handler, usize),
    /// A step without `or_ask` has returned the result of its call. The handler has had the event since that call.
    GotResult(Process, Handler, usize),
    /// From now on a handler fails, for one tenant or for all. Nothing else goes wrong in this run.
    Troubled(Handler, Option<u8>),
    /// An operator has replayed a dead letter.
    Replayed(OpenRow),
    /// That replay is for these handlers.
    ReplayedFor(OpenRow, Vec<Handler>),
    /// A catch-up has added a delivery of an event, and found no earlier one. The kept rows of the event have had this fencing token.
    TokensResume(Side, Handler, usize, i64),
    /// An operator has made the event due at once.
    RetriedNow(Side, usize),
    /// A relay has claimed an event that expires, or its delivery for a handler.
    Claimed(Process, Option<Handler>, usize),
    /// The event has become a dead letter for these handlers.
    Died {
        side: Side,
        event: usize,
        handlers: Vec<Handler>,
        is_uncertain: bool,
    },
    /// This relay has made the event a dead letter, and these handlers have had neither a call nor a delivery.
    Withheld(Process, usize, Vec<Handler>),
    /// The event has become a dead letter of class `too-late` for these handlers.
    GivenUp(Side, usize, Vec<Handler>),
    /// An operator has skipped the event for these handlers.
    Skipped(Side, usize, Vec<Handler>),
    Retired(Side, Handler),
    /// An operator asks for earlier events again.
    RepeatBegins {
        side: Side,
        handler: Handler,
        may_repeat: bool,
    },
    /// The catch-up that began at this place in the history has ended, and promises these events.
    RepeatEnds {
        may_repeat: bool,
        side: Side,
        handler: Handler,
        began: usize,
        events: Vec<usize>,
    },
    /// At the end, an operator is shown this about a handler of an event.
    Shown(Shown),
    /// A relay has let a row wait without a failed attempt. Only a full history has it.
    Postponed(Process, i64),
    /// A relay has made waiting rows due. Only a full history has it.
    MadeDue(Process),
    /// For readers of the history. The checker ignores it.
    Note(String),
}

impl Entry {
    /// Returns the handler and the event of a call that has had its effect in another system.
    pub(crate) fn effect(&self) -> Option<(Side, Handler, usize)> {
        match *self {
            Self::Returned(_, _, _, outcome) if !outcome.takes_effect() => None,
            Self::Returned(process, handler, event, _) | Self::Outlived(process, handler, event, _) => {
                Some((process.program.side(), handler, event))
            }
            _ => None,
        }
    }
}

/// What `outbox show` reports for a handler of an event.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Shown {
    pub(crate) side: Side,
    pub(crate) event: usize,
    pub(crate) handler: Handler,
    pub(crate) state: &'static str,
    /// The failures that are attributed to calls, unlike those after a crash.
    pub(crate) failed_calls: u64,
}

/// A row that an operator sees as unfinished, or as an unresolved dead letter.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OpenRow {
    pub(crate) side: Side,
    pub(crate) id: i64,
    pub(crate) event: usize,
    /// The handler, if it is a delivery.
    pub(crate) handler: Option<Handler>,
    pub(crate) status: String,
    /// Whether its error has the class `uncertain`.
    pub(crate) is_uncertain: bool,
}

impl fmt::Display for OpenRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_uncertain { "uncertain " } else { "" })?;
        write!(f, "{} row {} of {:?} with event {}", self.status, self.id, self.side, self.event)?;
        self.handler.map_or(Ok(()), |handler| write!(f, " for {handler:?}"))
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}-{}", self.program, self.number)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Saved(number, event) => write!(f, "event {number} is saved: {event}"),
            Self::Launched(process, build) => write!(f, "{process} is launched with {build}"),
            Self::Started(process) => write!(f, "{process} has started"),
            Self::Stopped(process) => write!(f, "{process} has stopped"),
            Self::Crashed(process) => write!(f, "{process} crashes"),
            Self::Disturbed(process, call, fault) => write!(f, "{process}: {call:?} {fault:?}"),
            Self::Called(process, handler, events) => {
                write!(f, "{process} calls {handler:?} with events {events:?}")
            }
            Self::Returned(process, handler, event, outcome) => {
                write!(f, "{process}: {handler:?} ends event {event}: {outcome:?}")
            }
            Self::Fenced(_, _, event, token) => write!(f, "  event {event} has the fencing token {token}"),
            Self::Outlived(process, handler, event, token) => {
                write!(f, "{process}: {handler:?} ends event {event} after its lease, with token {token}")
            }
            Self::Committed(process, handler, event) => {
                write!(f, "{process}: {handler:?} commits event {event}")
            }
            Self::Troubled(handler, None) => write!(f, "{handler:?} begins to fail"),
            Self::Troubled(handler, Some(tenant)) => {
                write!(f, "{handler:?} begins to fail for tenant {tenant}")
            }
            Self::Replayed(row) => write!(f, "an operator replays {row}"),
            Self::ReplayedFor(_, handlers) => write!(f, "  the replay is for {handlers:?}"),
            Self::TokensResume(side, handler, event, token) => {
                write!(f, "{side:?}: {handler:?} gets event {event} again, after token {token}")
            }
            Self::RetriedNow(side, event) => write!(f, "{side:?}: an operator retries event {event} now"),
            Self::Claimed(process, _, event) => {
                write!(f, "{process} has claimed event {event}, which expires")
            }
            Self::GotResult(process, handler, event) => {
                write!(f, "{process}: {handler:?} has the result for event {event}")
            }
            Self::Died { side, event, handlers, is_uncertain } => {
                write!(f, "{side:?}: event {event} is dead for {handlers:?}; uncertain: {is_uncertain}")
            }
            Self::Withheld(process, event, handlers) => {
                write!(f, "{process} keeps event {event} from {handlers:?}")
            }
            Self::GivenUp(side, event, handlers) => {
                write!(f, "{side:?}: event {event} is too late for {handlers:?}")
            }
            Self::Skipped(side, event, handlers) => {
                write!(f, "{side:?}: an operator skips event {event} for {handlers:?}")
            }
            Self::Retired(side, handler) => write!(f, "{side:?}: an operator retires {handler:?}"),
            Self::RepeatBegins { side, handler, may_repeat } => {
                write!(f, "{side:?}: a catch-up of {handler:?} begins; repeats: {may_repeat}")
            }
            Self::RepeatEnds { side, handler, events, .. } => {
                write!(f, "{side:?}: a catch-up of {handler:?} ends, and promises events {events:?}")
            }
            Self::Shown(Shown { side, event, handler, state, failed_calls }) => {
                write!(
                    f,
                    "{side:?}: event {event} is shown as {state} for {handler:?}, after {failed_calls} failures"
                )
            }
            Self::Postponed(process, row) => write!(f, "{process} postpones row {row}"),
            Self::MadeDue(process) => write!(f, "{process} makes waiting rows due"),
            Self::Failed(text) | Self::Note(text) => f.write_str(text),
        }
    }
}
