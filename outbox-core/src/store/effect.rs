//! The records of calls that mustn't repeat.

use crate::{
    event::MessageId,
    row::{ErrorClass, HandlerState, LeaseToken, Progress},
};
use chrono::{DateTime, Utc};

/// The stored record of one call of an [`AtMostOnce`](crate::AtMostOnce) handler for one message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effect {
    /// The id of the handler. A renamed handler uses its original id.
    pub handler: String,
    /// The recorded outcome of the call.
    pub state: EffectState,
    /// The external system's response, such as a payment id, if the handler stored one.
    pub receipt: Option<String>,
    /// When the call began, by the clock of its relay.
    pub started_at: DateTime<Utc>,
    /// The compare-and-swap token of the record. It keeps a stale relay from replacing the record of a newer call.
    #[doc(hidden)]
    pub token: LeaseToken,
    /// How often the message had been replayed when this record was written.
    #[doc(hidden)]
    pub replay: u32,
}

impl Effect {
    /// Creates the record for a call that is about to start.
    #[doc(hidden)]
    pub fn started(handler: &str, replay: u32, started_at: DateTime<Utc>) -> Self {
        let state = EffectState::Started;
        let token = LeaseToken::new();
        Self { handler: handler.to_owned(), state, receipt: None, started_at, token, replay }
    }
}

/// Returns the ids of a dead letter's handlers whose side effects may or may not have happened.
///
/// Replaying the dead letter is the operator's consent to repeat these calls, so a store deletes their `Uncertain`
/// records in the same transaction.
pub fn shown_as_uncertain(class: Option<ErrorClass>, progress: &Progress) -> Vec<String> {
    if class != Some(ErrorClass::Uncertain) {
        return Vec::new();
    }
    let refused = progress.iter().filter(|(_, state)| **state == HandlerState::Refused);
    refused.map(|(handler, _)| handler.clone()).collect()
}

/// The recorded outcome of an at-most-once call. A call that failed without an effect has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EffectState {
    /// The call is running, or its result wasn't recorded.
    Started,
    /// The handler's side effect may or may not have happened. An operator has to check.
    Uncertain,
    /// The handler's side effect has happened.
    Done,
}

impl EffectState {
    /// Returns the text that is stored in the database for this state.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Uncertain => "uncertain",
            Self::Done => "done",
        }
    }

    /// Parses the stored text. An unknown state from a newer version becomes `Started`, so the call isn't repeated.
    #[doc(hidden)]
    pub fn stored(text: &str) -> Self {
        [Self::Uncertain, Self::Done]
            .into_iter()
            .find(|state| state.as_str() == text)
            .unwrap_or(Self::Started)
    }
}

/// A compare-and-swap that inserts, replaces or deletes the [`Effect`] of a message and a handler.
#[derive(Clone, Copy, Debug)]
pub struct EffectChange<'a> {
    /// The id of the handled message.
    pub message_id: MessageId,
    /// The id of the handler. A renamed handler uses its original id.
    pub handler: &'a str,
    /// The token that the stored record must have for the change to apply. `None` requires that no record is stored.
    pub from: Option<LeaseToken>,
    /// The new record, or `None` to delete the stored record.
    pub to: Option<&'a Effect>,
}
