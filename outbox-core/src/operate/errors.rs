//! Attributes the errors of a row to its handlers, and compares them with an operator's conditions.
//!
//! Ordinary handlers share a row, which stores only one error. The errors of the others are in its history.

use super::cause::{MASK, cause_of};
use crate::{
    printed::one_line,
    row::{ErrorClass, HandlerState, Progress, RowId},
};
use std::collections::BTreeSet;

/// The most words with which a store narrows a search.
const MAX_WORDS: usize = 16;

/// The last failure of one handler in the history of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastFailure {
    /// The id of the row.
    pub row: RowId,
    /// The stored id of the handler.
    pub handler: String,
    /// The text of an [`ErrorClass`].
    pub class: String,
    /// The error message.
    pub error: String,
}

/// Which error of a shared row an [`ErrorFilter`] examines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ErrorScope {
    /// The error that the row stores.
    #[default]
    Row,
    /// The error of the handler with this stored id.
    Handler(String),
    /// The error of the row, and that of each handler.
    Any,
}

/// Conditions on an error as operators see it. [`search`](crate::spi::search()) applies them, so a store may ignore them. To be
/// faster, it can leave out the rows in whose scope no error has the class and all [`words`](Self::words).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErrorFilter {
    /// Which error is examined.
    pub scope: ErrorScope,
    /// The class of the error.
    pub class: Option<ErrorClass>,
    /// A part of the error, as it is stored or as the command line prints it.
    pub text: Option<String>,
    /// The whole [cause](cause_of) of the error.
    pub cause: Option<String>,
}

/// The class and the text of an error.
pub(super) type ClassAndText<'a> = (&'a str, &'a str);

/// Everything that is recorded about the current errors of a row.
#[derive(Clone, Debug)]
pub struct RowErrors<'a> {
    /// The class and the text that the row stores.
    pub stored: Option<(&'a str, &'a str)>,
    /// The states of the row's handlers.
    pub progress: Progress,
    /// The last failure of each handler; empty for a delivery, which has only one.
    pub failures: &'a [LastFailure],
}

impl ErrorFilter {
    /// The classes of a row's error that no handler's history has. They supersede the earlier failures of its handlers.
    pub const ROW_CLASSES: [ErrorClass; 7] = [
        ErrorClass::LeaseExpired,
        ErrorClass::Paused,
        ErrorClass::Skipped,
        ErrorClass::TooLate,
        ErrorClass::Unavailable,
        ErrorClass::Unreadable,
        ErrorClass::Unroutable,
    ];

    /// Whether the filter excludes any row.
    pub fn has_conditions(&self) -> bool {
        self.class.is_some() || self.text.is_some() || self.cause.is_some()
    }

    /// Returns texts that every matching error contains. None has a control character.
    pub fn words(&self) -> Vec<&str> {
        let is_gap = |c: char| c == ' ' || c.is_control();
        // `\u` can be the printed form of a hidden character.
        let of_text =
            self.text.iter().flat_map(|text| text.split(is_gap)).filter(|word| !word.contains("\\u"));
        let of_cause = self.cause.iter().flat_map(|cause| cause.split(|c| is_gap(c) || c == MASK));
        let mut seen = BTreeSet::new();
        // The end of an error is more specific than its beginning.
        of_cause
            .chain(of_text)
            .rev()
            .filter(|word| !word.is_empty() && seen.insert(*word))
            .take(MAX_WORDS)
            .collect()
    }

    /// Whether an error in the filter's scope meets all conditions.
    pub fn matches(&self, errors: &RowErrors<'_>) -> bool {
        match &self.scope {
            ErrorScope::Row => self.accepts(errors.stored),
            ErrorScope::Handler(handler) => self.accepts_handler(errors, handler),
            ErrorScope::Any => {
                self.accepts(errors.stored)
                    || errors.failures.iter().any(|own| self.accepts_handler(errors, &own.handler))
            }
        }
    }

    /// Whether a handler's error matches. A class selects no row that is uncertain only for other handlers, because a repair of
    /// that row would affect their calls.
    pub(super) fn accepts_handler(&self, errors: &RowErrors<'_>, handler: &str) -> bool {
        self.accepts(errors.of(handler)) && !(self.class.is_some() && errors.hides_class_of(handler))
    }

    pub(super) fn accepts(&self, error: Option<ClassAndText<'_>>) -> bool {
        let Some((class, error)) = error else { return !self.has_conditions() };
        self.class.is_none_or(|wanted| wanted.as_str() == class)
            && self.text.as_ref().is_none_or(|text| error.contains(text) || one_line(error).contains(text))
            && self.cause.as_ref().is_none_or(|cause| *cause == cause_of(error))
    }
}

impl<'a> RowErrors<'a> {
    /// Returns the error of a handler that hasn't finished the row, or `None` if only other handlers have failed.
    pub(super) fn of(&self, handler: &str) -> Option<ClassAndText<'a>> {
        let (class, _) = self.stored?;
        let own =
            self.failures.iter().find(|own| own.handler == handler).map(|own| (&*own.class, &*own.error));
        if self.progress.get(handler) == Some(&HandlerState::Refused) {
            return own.or(self.stored);
        }
        if ErrorFilter::ROW_CLASSES.iter().any(|own| own.as_str() == class) {
            return self.stored;
        }
        own.or(self.stored.filter(|_| self.owner().is_none()))
    }

    /// Returns the handlers whose last call may or may not have had its effect.
    pub(super) fn uncertain_handlers(&self) -> BTreeSet<&str> {
        let known = self.progress.keys().chain(self.failures.iter().map(|own| &own.handler));
        let unfinished = known.filter(|id| self.progress.get(*id) != Some(&HandlerState::Done));
        unfinished.map(String::as_str).filter(|id| is_uncertain(self.of(id))).collect()
    }

    /// Whether the row is uncertain for any handler. Early releases stored the class of the first rejection instead.
    pub(super) fn is_uncertain(&self) -> bool {
        is_uncertain(self.stored) || !self.uncertain_handlers().is_empty()
    }

    /// Whether the row is uncertain, but not for this handler.
    pub(super) fn hides_class_of(&self, handler: &str) -> bool {
        self.is_uncertain() && !is_uncertain(self.of(handler))
    }

    /// Returns the handler whose error the row stores, if its history has that error.
    pub(super) fn owner(&self) -> Option<&'a str> {
        let is_stored = |own: &&LastFailure| self.stored == Some((&own.class, &own.error));
        self.failures.iter().find(is_stored).map(|own| &*own.handler)
    }
}

fn is_uncertain(error: Option<ClassAndText<'_>>) -> bool {
    error.is_some_and(|(class, _)| class == ErrorClass::Uncertain.as_str())
}
