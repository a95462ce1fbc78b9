//! What happened in a run, as users and operators can see it. The checker gets nothing else.

use crate::scenario::{Build, Event, Handler, Outcome, Program, Side};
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
    /// The relay panicked, or can't start although its store works.
    Failed(Process, String),
    Called(Process, Handler, usize),
    Returned(Process, Handler, usize, Outcome),
    /// An operator has skipped the event for these handlers.
    Skipped(Side, usize, Vec<Handler>),
    /// An operator has asked for earlier events again.
    Repeats(Side, Handler),
    /// For readers of the history. The checker ignores it.
    Note(String),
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
            Self::Failed(process, error) => write!(f, "{process} fails: {error}"),
            Self::Called(process, handler, event) => {
                write!(f, "{process} calls {handler:?} with event {event}")
            }
            Self::Returned(process, handler, event, outcome) => {
                write!(f, "{process}: {handler:?} ends event {event}: {outcome:?}")
            }
            Self::Skipped(side, event, handlers) => {
                write!(f, "{side:?}: an operator skips event {event} for {handlers:?}")
            }
            Self::Repeats(side, handler) => write!(f, "{side:?}: an operator repeats events for {handler:?}"),
            Self::Note(text) => f.write_str(text),
        }
    }
}
