//! The records of calls that mustn't repeat.

use super::delivery::split_queue_name;
use crate::{
    clock::after,
    event::MessageId,
    handler::NOT_STORED,
    row::{ErrorClass, HandlerState, LeaseToken, Progress},
};
use chrono::{DateTime, Utc};
use std::{fmt, time::Duration};
use uuid::{Builder, Version};

/// The longest time that the token of a step can hold, in milliseconds.
const MAX_TOKEN_MILLIS: u64 = (1 << 48) - 1;

/// The stored record of the call of a [`Step`](crate::Step). A handler has at most one for each message.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effect {
    /// The id of the handler. A renamed handler uses its original id.
    pub handler: String,
    /// Whether the handler has finished.
    pub state: EffectState,
    /// The result of an unfinished step as JSON. `show` returns an empty text instead, unless the payload was requested. Other
    /// records can have a text that is for all operators, such as a receipt that was stored up to 0.2.0.
    pub receipt: Option<String>,
    /// When the call began.
    pub started_at: DateTime<Utc>,
    /// The compare-and-swap token of the record. It keeps a stale relay from replacing the record of a newer call.
    #[doc(hidden)]
    pub token: LeaseToken,
    /// How often the message had been replayed when this record was written.
    #[doc(hidden)]
    pub replay: u32,
}

impl Effect {
    /// The receipt of a handler that has finished without the result of its call.
    pub(crate) const UNUSED: &str = "(the result went unused)";

    /// Creates a record with the state `Started` and a new token.
    #[doc(hidden)]
    pub fn started(handler: &str, replay: u32, started_at: DateTime<Utc>) -> Self {
        let state = EffectState::Started;
        let token = LeaseToken::new();
        Self { handler: handler.to_owned(), state, receipt: None, started_at, token, replay }
    }

    /// Creates a token for the record of a step: a UUID of version 8, whose first 48 bits are the milliseconds from
    /// `started_at` to the end of the settling time, or zero if there is nothing to ask.
    ///
    /// The token is the one place for these facts that all relays preserve. A relay that doesn't know steps would ask
    /// or call again after any state except `uncertain`, and a result can fill the receipt.
    #[doc(hidden)]
    pub fn step_token(settles_after: Option<Duration>) -> LeaseToken {
        let millis = settles_after.map_or(0, |time| u64::try_from(time.as_millis() + 1).unwrap_or(u64::MAX));
        let mut bytes = LeaseToken::new().0.into_bytes();
        bytes[..6].copy_from_slice(&millis.min(MAX_TOKEN_MILLIS).to_be_bytes()[2..]);
        LeaseToken(Builder::from_custom_bytes(bytes).into_uuid())
    }

    /// Whether this is the record of an unfinished step, whose result is as private as a payload.
    pub fn is_step(&self) -> bool {
        self.token.0.get_version() == Some(Version::Custom)
    }

    /// Whether the effect has happened, and the handler hasn't finished. A plain replay doesn't repeat such a call.
    pub fn has_result(&self) -> bool {
        self.state != EffectState::Done && self.receipt.is_some()
    }

    /// Whether the effect has happened, but its result wasn't stored.
    pub(crate) fn lacks_value(&self) -> bool {
        self.has_result() && self.receipt.as_deref() == Some(if self.is_step() { NOT_STORED } else { "" })
    }

    /// Returns the JSON from which a step reads its result. A receipt becomes a string.
    pub(crate) fn result_json(&self) -> Option<String> {
        let text = self.receipt.clone().filter(|_| !self.lacks_value())?;
        Some(if self.is_step() { text } else { serde_json::Value::String(text).to_string() })
    }

    /// Returns the end of the settling time, if the step asks its provider for the result. Until then, it makes no
    /// other call.
    pub fn settles_at(&self) -> Option<DateTime<Utc>> {
        let millis = self.token.0.as_u64_pair().0 >> 16;
        (self.is_step() && millis > 0).then(|| after(self.started_at, Duration::from_millis(millis)))
    }

    /// Returns the word for this record that operators see: `done`, `result-stored`, `asking`, `uncertain` or `started`.
    pub fn label(&self) -> &'static str {
        match self.settles_at() {
            _ if self.has_result() => "result-stored",
            Some(_) => "asking",
            None => self.state.as_str(),
        }
    }

    /// Returns the record for the event's new message id. The provider doesn't know that id, so it can't be asked.
    #[doc(hidden)]
    #[must_use]
    pub fn for_new_id(self) -> Self {
        if self.state == EffectState::Done || self.receipt.is_some() {
            return self;
        }
        Self { state: EffectState::Uncertain, token: LeaseToken::new(), ..self }
    }
}

/// Leaves out the result of a step.
impl fmt::Debug for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effect")
            .field("handler", &self.handler)
            .field("state", &self.label())
            .field("receipt", &self.receipt.as_ref().filter(|_| !self.is_step()))
            .field("started_at", &self.started_at)
            .finish_non_exhaustive()
    }
}

/// The calls that a replay repeats, of those that mustn't repeat by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repeat {
    /// The calls that the dead letter reports as uncertain, unless they have a result or their provider can be asked.
    UncertainCalls,
    /// The calls of all handlers that the replay runs. **Their stored results are deleted.**
    AllCalls,
}

/// An operator's consent to repeat calls, given by the replay of a dead letter. A store deletes the records that it
/// [covers](Self::covers) in the transaction of the replay.
#[derive(Clone, Copy, Debug)]
pub struct Consent<'a> {
    /// The operator's choice.
    pub repeat: Repeat,
    /// The dead letter's event name as stored, which has the handler of a delivery.
    pub event_type: &'a str,
    /// The class of the dead letter.
    pub class: Option<ErrorClass>,
    /// The progress of the dead letter.
    pub progress: &'a Progress,
}

impl Consent<'_> {
    /// Whether it covers no record, so that a store needn't read them.
    pub fn is_empty(&self) -> bool {
        self.repeat == Repeat::UncertainCalls && self.class != Some(ErrorClass::Uncertain)
    }

    /// Whether the call of this record, which belongs to the dead letter's message, may be repeated.
    pub fn covers(&self, effect: &Effect) -> bool {
        match self.repeat {
            Repeat::UncertainCalls => {
                effect.state == EffectState::Uncertain
                    && !effect.has_result()
                    && effect.settles_at().is_none()
                    && shown_as_uncertain(self.class, self.progress).contains(&effect.handler)
            }
            Repeat::AllCalls => {
                effect.state != EffectState::Done
                    && split_queue_name(self.event_type).is_none_or(|(own, _)| own == effect.handler)
                    && self.progress.get(&effect.handler) != Some(&HandlerState::Done)
            }
        }
    }
}

/// Returns the ids of a dead letter's handlers whose side effects may or may not have happened.
pub fn shown_as_uncertain(class: Option<ErrorClass>, progress: &Progress) -> Vec<String> {
    if class != Some(ErrorClass::Uncertain) {
        return Vec::new();
    }
    let refused = progress.iter().filter(|(_, state)| **state == HandlerState::Refused);
    refused.map(|(handler, _)| handler.clone()).collect()
}

/// The stored state of a call that mustn't repeat. A call that failed without an effect has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EffectState {
    /// The call is running, or its result wasn't recorded. Relays only read this state, and write `Uncertain` instead.
    Started,
    /// The call has begun, and the handler hasn't finished. [`Effect::label`] says more.
    Uncertain,
    /// The handler has finished.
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
