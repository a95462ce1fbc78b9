//! What keeps a backfill from storing its next page.

use crate::{
    save::SaveError,
    sql::{Fault, entity_table::EntityTable, fault, is_lock_conflict},
};
use outbox_core::MessageId;
use sea_orm::DbErr;
use std::fmt;

/// The maximum length of a text from outside the library within a stored reason, in characters.
const MAX_DETAIL_CHARS: usize = 300;

#[derive(Debug)]
pub(super) enum Obstacle {
    /// Earlier pages wait for their handlers. The text names a pause or an outage, if there is one.
    Handlers(Option<String>),
    /// Most events of a page are dead letters, one of which has this error.
    DeadLetters {
        run: MessageId,
        error: String,
    },
    /// Another transaction holds what the text names.
    Locked(String),
    /// A statement has timed out on the lock of the table that the text names.
    TableLocked(String, DbErr),
    /// Somebody has to correct what the text describes.
    Problem(String),
    Database(DbErr),
}

impl Obstacle {
    /// Wraps the error of a query on the application's table. Such a query waits for no row.
    pub(super) fn of_table(table: &EntityTable, error: DbErr) -> Self {
        if is_lock_conflict(&error) {
            Self::TableLocked(format!("the table {table}"), error)
        } else {
            Self::Database(error)
        }
    }
}

impl From<DbErr> for Obstacle {
    fn from(error: DbErr) -> Self {
        if is_lock_conflict(&error) {
            Self::TableLocked("a table of the outbox".to_owned(), error)
        } else {
            Self::Database(error)
        }
    }
}

impl From<SaveError> for Obstacle {
    fn from(error: SaveError) -> Self {
        DbErr::from(error).into()
    }
}

impl From<Obstacle> for DbErr {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Database(error) | Obstacle::TableLocked(_, error) => error,
            other => Self::Custom(format!("the page of a backfill wasn't stored, because {other}")),
        }
    }
}

/// Writes a clause that can follow "because".
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handlers(None) => f.write_str("handlers haven't finished its earlier pages"),
            Self::Handlers(Some(cause)) => {
                write!(f, "handlers haven't finished its earlier pages ({})", shortened(cause))
            }
            Self::DeadLetters { run, error } => write!(
                f,
                "most events of a page are dead letters ({}); replay those with the correlation id {run}, or cancel the run, skip them and start it again",
                shortened(error)
            ),
            Self::Locked(what) | Self::TableLocked(what, _) => {
                write!(f, "another transaction has locked {}", shortened(what))
            }
            Self::Problem(text) => f.write_str(text),
            Self::Database(error) if fault(error) == Fault::Denied => write!(
                f,
                "the login lacks a privilege; it needs SELECT, and UPDATE to lock the rows: {}",
                shortened(&error.to_string())
            ),
            Self::Database(error) => write!(f, "a statement failed: {}", shortened(&error.to_string())),
        }
    }
}

/// Cuts a text that is stored in the run's row, which each relay reads with each poll.
pub(super) fn shortened(text: &str) -> String {
    text.chars().filter(|c| *c != '\0').take(MAX_DETAIL_CHARS).collect()
}
