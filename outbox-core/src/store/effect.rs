//! The records of calls that mustn't repeat.

use crate::{
    event::MessageId,
    row::{ErrorClass, HandlerState, LeaseToken, Progress},
};
use chrono::{DateTime, Utc};

/// What is known of the call of a handler with [`AtMostOnce`](crate::AtMostOnce) for one message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effect {
    /// The stored id of the handler.
    pub handler: String,
    /// How far the call has come.
    pub state: EffectState,
    /// What the provider has answered, if the handler has stored it.
    pub receipt: Option<String>,
    /// When the call began, by the clock of its relay.
    pub started_at: DateTime<Utc>,
    /// A change names it, so that a relay which is late can't replace the record of a newer call.
    #[doc(hidden)]
    pub token: LeaseToken,
    /// The replay that has written the record. Relays of release `6fa3949` repeat an uncertain call in a later one.
    #[doc(hidden)]
    pub replay: u32,
}

impl Effect {
    /// The record of a call that begins.
    #[doc(hidden)]
    pub fn started(handler: &str, replay: u32, started_at: DateTime<Utc>) -> Self {
        let (state, token) = (EffectState::Started, LeaseToken::new());
        Self { handler: handler.to_owned(), state, receipt: None, started_at, token, replay }
    }
}

/// The handlers whose uncertain effects a dead letter shows. Its replay is the operator's consent to repeat them, so a store
/// deletes their records of the state `Uncertain` in the same transaction.
pub fn shown_as_uncertain(class: Option<ErrorClass>, progress: &Progress) -> Vec<String> {
    let refused = progress.iter().filter(|(_, state)| **state == HandlerState::Refused);
    refused.filter(|_| class == Some(ErrorClass::Uncertain)).map(|(handler, _)| handler.clone()).collect()
}

/// How far a call has come. One that has failed without an effect has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EffectState {
    /// It runs, or its end wasn't recorded.
    Started,
    /// The effect may have happened. An operator has to check that.
    Uncertain,
    /// The effect has happened.
    Done,
}

impl EffectState {
    /// The text in the column.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Uncertain => "uncertain",
            Self::Done => "done",
        }
    }

    /// Reads the column. The state of a newer version counts as `Started`, which repeats nothing.
    #[doc(hidden)]
    pub fn stored(text: &str) -> Self {
        [Self::Uncertain, Self::Done]
            .into_iter()
            .find(|state| state.as_str() == text)
            .unwrap_or(Self::Started)
    }
}

/// Adds, replaces or deletes the record of a message and a handler.
#[derive(Clone, Copy, Debug)]
pub struct EffectChange<'a> {
    /// The message.
    pub message_id: MessageId,
    /// The stored id of the handler.
    pub handler: &'a str,
    /// The change is made only if the stored record has this token. With `None`, only if no record is stored.
    pub from: Option<LeaseToken>,
    /// The new record.
    pub to: Option<&'a Effect>,
}
