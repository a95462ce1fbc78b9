//! What a catch-up reads about past events and their deliveries.

use crate::{
    event::EventName,
    raise::ReceiverIds,
    row::{ErrorClass, HandlerState, Progress, RowId},
};
use chrono::{DateTime, Utc};

/// The state of a stored event or of its copy for one handler, as read by a catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// The row is claimed. An expired lease counts too, because the relay can still write its result.
    Leased,
    /// The row is pending, or is an unresolved dead letter.
    Open,
    /// The row is an open delivery whose call may have had its effect.
    Uncertain,
    /// The message was dispatched, possibly by a replay that has since been deleted.
    Dispatched,
    /// An operator skipped the row.
    Skipped,
    /// The event's `give_up_after` expired.
    TooLate,
    /// The application cancelled the event, so it counts as never raised.
    Cancelled,
}

impl Past {
    /// Classifies a row by its columns. `has_ended` means that the row is dispatched or resolved.
    pub fn of(is_leased: bool, has_ended: bool, class: Option<ErrorClass>, operator: Option<&str>) -> Self {
        match (class, operator) {
            _ if is_leased => Self::Leased,
            _ if !has_ended => Self::Open,
            (Some(ErrorClass::TooLate), _) => Self::TooLate,
            (Some(ErrorClass::Skipped), Some("the application")) => Self::Cancelled,
            (Some(_), Some(_)) => Self::Skipped,
            _ => Self::Dispatched,
        }
    }

    /// Refines the state of a delivery by its progress and its class. If the handler's transaction has committed, only the mark is
    /// missing.
    #[must_use]
    pub fn of_delivery(self, progress: &Progress, class: Option<ErrorClass>) -> Self {
        match self {
            Self::Open | Self::TooLate if progress.values().any(|state| *state == HandlerState::Done) => {
                Self::Dispatched
            }
            Self::Open if class == Some(ErrorClass::Uncertain) => Self::Uncertain,
            _ => self,
        }
    }
}

/// A message's original row and the state of its latest replay, as read by a catch-up.
#[derive(Clone, Debug)]
pub struct PastRow {
    /// The id of the row.
    pub id: RowId,
    /// The name and version of the row's event.
    pub event: EventName,
    /// The ordering key of the row.
    pub key: Option<String>,
    /// When the row was dispatched or, for a dead letter, resolved (for example by a skip or a successful replay).
    pub ended_at: Option<DateTime<Utc>>,
    /// When the row became a dead letter.
    pub died_at: Option<DateTime<Utc>>,
    /// When the newest row of the message last became due. Its last claim came later.
    pub due_at: DateTime<Utc>,
    /// The last fencing token of the newest row of the message. A new delivery continues from it, or from a higher one of a
    /// delivery that it replaces.
    pub claims: i64,
    /// The state of the message's latest replay, or of its original row if there is no replay.
    pub state: Past,
    /// Whether the newest row of the message is an unresolved dead letter.
    pub is_dead_letter: bool,
    /// Whether the event was received and finished without a handler. If a catch-up chooses such a row, the store records the handler
    /// as done in its progress.
    pub is_unhandled: bool,
    /// Whether the row matches the job's header filter. True if the job has no filter.
    pub has_header: bool,
    /// The only handlers that get the event, if its backfill has named them.
    pub receivers: Option<ReceiverIds>,
    /// The per-handler progress stored in the newest row of the message.
    pub progress: Progress,
}
