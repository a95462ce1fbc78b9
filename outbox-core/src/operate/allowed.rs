//! Decides which operator actions a row's state allows.

use super::ListedRow;
use crate::row::Status;
use chrono::{DateTime, Utc};

/// The state of a row, as far as operator actions depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowState {
    /// The row's status.
    pub status: Status,
    /// Whether the row is a dead letter that was skipped, or whose replay was dispatched.
    pub resolved: bool,
    /// Whether the row has a replay (a new row that delivers it again) that is unfinished, or is itself a dead letter
    /// that waits for an operator.
    pub replayed: bool,
    /// Whether the row has a lease that has expired by the database's clock.
    pub lease_expired: bool,
}

/// Why an action is not allowed, and what to do instead; completes the sentence "row 7 is claimed, …".
pub type Refusal = &'static str;

const RESOLVED: Refusal = "and already resolved; there is nothing left to do";
const REPLAYED: Refusal = "and already replayed; check its replay instead";

impl RowState {
    /// Returns the state of a listed row at the time `now`, or `None` for a status that only a newer version defines.
    pub fn of(row: &ListedRow, now: DateTime<Utc>) -> Option<Self> {
        Some(Self {
            status: row.known_status()?,
            resolved: row.resolved_at.is_some(),
            replayed: row.replayed_as.is_some(),
            lease_expired: row.lease_expires_at.is_some_and(|at| at <= now),
        })
    }

    /// Checks that the row can be replayed.
    ///
    /// # Errors
    ///
    /// Why the row cannot be replayed.
    pub fn replay(self) -> Result<(), Refusal> {
        match self {
            Self { status: Status::Dead, resolved: true, .. } => Err(RESOLVED),
            Self { status: Status::Dead, replayed: true, .. } => Err(REPLAYED),
            Self { status: Status::Dead, .. } => Ok(()),
            _ => Err("and only a dead row can be replayed"),
        }
    }

    /// Checks that the row can be processed again as a new event.
    ///
    /// # Errors
    ///
    /// Why the row cannot be processed again.
    pub fn process_again(self) -> Result<(), Refusal> {
        match self {
            Self { status: Status::Dead, resolved: false, replayed: true, .. } => Err(REPLAYED),
            Self { status: Status::Dispatched | Status::Dead, .. } => Ok(()),
            _ => Err("so it is not finished yet; wait until it is dispatched or dead"),
        }
    }

    /// Checks that the row can be skipped.
    ///
    /// # Errors
    ///
    /// Why the row cannot be skipped.
    pub fn skip(self) -> Result<(), Refusal> {
        match self {
            Self { status: Status::Dead, resolved: true, .. } => Err(RESOLVED),
            Self { status: Status::Dead, replayed: true, .. } => Err(REPLAYED),
            Self { status: Status::Dead | Status::Pending, .. } | Self { lease_expired: true, .. } => Ok(()),
            Self { status: Status::Claimed, .. } => {
                Err("and a relay may be handling it. Pause its event, so that it isn't tried again, \
                    and skip it when its handler has ended")
            }
            Self { status: Status::Dispatched, .. } => Err("so there is nothing to skip"),
        }
    }

    /// Checks that the row can be retried immediately.
    ///
    /// # Errors
    ///
    /// Why the row cannot be retried now.
    pub fn retry_now(self) -> Result<(), Refusal> {
        match self.status {
            Status::Pending => Ok(()),
            Status::Claimed => Err("so a relay is already trying it"),
            Status::Dispatched => Err("so there is nothing to retry"),
            Status::Dead => Err("and will not be retried; replay it instead"),
        }
    }

    /// Checks that the row's claim can be released.
    ///
    /// # Errors
    ///
    /// Why the row cannot be released.
    pub fn release(self) -> Result<(), Refusal> {
        match self {
            Self { status: Status::Claimed, lease_expired: true, .. } => Ok(()),
            Self { status: Status::Claimed, .. } => {
                Err("and its lease has not expired, so its relay may be handling it")
            }
            _ => Err("and only a claimed row can be released"),
        }
    }
}
