//! What an erasure has deleted, and what it has left.

use crate::row::RowId;
use std::collections::BTreeMap;

/// The result of [`erase`](crate::OutboxOperator::erase).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EraseReport {
    /// The number of events that matched when the erasure began. Zero can mean a mistyped id.
    pub matches: u64,
    /// The number of events that are deleted.
    pub events: u64,
    /// The number of deleted events that were scheduled, or a dead letter for at least one handler.
    pub undelivered: u64,
    /// The rows that keep their events stored. The finished rows of these events stay too, and aren't listed.
    pub left: Vec<KeptRow>,
    /// The matches in the tables of received events, which need an erasure of their own.
    pub received: Option<ReceivedMatches>,
}

/// A row that an erasure hasn't deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptRow {
    /// The id of the row.
    pub id: RowId,
    /// The name and version of its event, unless the row can't be read.
    pub event: Option<String>,
    /// The handler, if the row is a delivery.
    pub handler: Option<String>,
    /// Why the row stays.
    pub reason: KeptReason,
}

/// Why an erasure hasn't deleted a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeptReason {
    /// The event is due, and a handler hasn't finished it. No erasure deletes such a row.
    Owed,
    /// An unfinished catch-up may still have to give the event to its handler.
    CatchUp,
    /// The event is scheduled for later.
    Scheduled,
    /// The row is an unresolved dead letter.
    DeadLetter,
    /// The row lacks a header that narrows the selection.
    WithoutHeader,
    /// This version can't read the row.
    Unreadable,
    /// The row was stored or finished while the erasure ran.
    Recent,
}

/// The events that match an erasure in the tables of a service's consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceivedMatches {
    /// The number of events, or `None` if the login may not read these tables, or row-level security applies to it.
    pub events: Option<u64>,
    /// The `outbox` command that erases them.
    pub command: String,
}

impl EraseReport {
    /// Whether no matching event is left.
    pub fn is_complete(&self) -> bool {
        self.left.is_empty() && self.received.is_none()
    }

    /// Describes what is left, with a remedy for each kind.
    pub(crate) fn remedies(&self) -> String {
        let mut counts = BTreeMap::<KeptReason, u64>::new();
        for row in &self.left {
            *counts.entry(row.reason).or_default() += 1;
        }
        let own = counts.into_iter().map(|(reason, count)| {
            let (rows, remedy) = reason.advice();
            format!("{rows}: {count}; {remedy}")
        });
        let received = self.received.iter().map(|ReceivedMatches { events, command }| match events {
            Some(events) => format!("Received events that match: {events}; run `{command}`"),
            None => format!("This login may not read the received events, or row-level security can hide some; run `{command}` with one that may"),
        });
        own.chain(received).collect::<Vec<_>>().join(". ")
    }
}

impl KeptReason {
    /// The reason as the command prints it, such as `dead-letter`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Owed => "owed",
            Self::CatchUp => "catch-up",
            Self::Scheduled => "scheduled",
            Self::DeadLetter => "dead-letter",
            Self::WithoutHeader => "without-header",
            Self::Unreadable => "unreadable",
            Self::Recent => "recent",
        }
    }

    fn advice(self) -> (&'static str, &'static str) {
        match self {
            Self::Owed => (
                "Rows that are still owed to a handler",
                "`--wait` waits for them, and `outbox show ID` shows what holds one up",
            ),
            Self::CatchUp => ("Rows that an unfinished catch-up may need", "`--wait` waits for its end"),
            Self::Scheduled => ("Scheduled events", "`--delete-scheduled` deletes them undelivered"),
            Self::DeadLetter => {
                ("Dead letters", "replay them, or delete them undelivered with `--delete-dead-letters`")
            }
            Self::WithoutHeader => (
                "Rows that lack a selected header",
                "if they are this person's, `--delete-without-header` deletes them",
            ),
            Self::Unreadable => ("Rows that can't be read", "correct the column that `outbox show ID` names"),
            Self::Recent => ("Rows that were stored or finished meanwhile", "repeat the erasure"),
        }
    }
}
