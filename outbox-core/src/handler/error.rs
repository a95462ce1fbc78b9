//! Errors of handlers.

use crate::{
    mask::{MAX_SOURCES, masked_message},
    row::{ErrorClass, Failure, MAX_ERROR_CHARS},
};
use std::{error::Error, fmt, iter::successors, time::Duration};

type ErrorSource = Box<dyn Error + Send + Sync>;

/// An error of a handler, and what the relay does about it.
///
/// `?` converts every [`std::error::Error`], an `anyhow::Error`, a boxed error and a text to a **transient** error: the message is retried after a backoff until its
/// attempts are used up. With [`terminal`](Self::terminal) it becomes a dead letter immediately.
///
/// `?` also converts a `HandlerError` to an `anyhow::Error`. Its class and its delay still apply when the handler returns that
/// error, with any `context`. An explicit class, such as that of `.transient()`, replaces them.
///
/// `HandlerError` itself doesn't implement `Error`, because that would rule out the conversion.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::HandlerError;
/// use std::time::Duration;
///
/// fn check_reply(status: u16) -> Result<(), HandlerError> {
///     match status {
///         200..300 => Ok(()),
///         // This event can never succeed, so it becomes a dead letter.
///         400 | 422 => Err(HandlerError::terminal(format!("rejected with {status}"))),
///         // All events of the handler wait, and use no attempt.
///         503 => Err(HandlerError::unavailable("the provider is down")),
///         429 => Err(HandlerError::transient("too many requests").retry_after(Duration::from_secs(30))),
///         _ => Err(HandlerError::transient(format!("it answered {status}"))),
///     }
/// }
///
/// assert_eq!(check_reply(422).unwrap_err().class(), outbox_seaorm::ErrorClass::Terminal);
/// ```
pub struct HandlerError {
    class: ErrorClass,
    retry_after: Option<Duration>,
    /// Whether the failure affects only this event, so that the handler is still called for others.
    only_this_event: bool,
    /// Whether the request has certainly had no effect.
    is_not_sent: bool,
    source: ErrorSource,
}

impl HandlerError {
    fn new(class: ErrorClass, error: impl Into<ErrorSource>) -> Self {
        Self { class, retry_after: None, only_this_event: false, is_not_sent: false, source: error.into() }
    }

    /// A temporary error: the message is retried. Also converts values that aren't a `std::error::Error`, such as
    /// strings.
    pub fn transient(error: impl Into<ErrorSource>) -> Self {
        Self::new(ErrorClass::Transient, error)
    }

    /// A permanent error: the message becomes a dead letter immediately.
    pub fn terminal(error: impl Into<ErrorSource>) -> Self {
        Self::new(ErrorClass::Terminal, error)
    }

    /// A service that the handler needs is down. The attempt doesn't count and the row waits. The handler isn't called
    /// until a probe succeeds; see [`CircuitPolicy`](crate::router::CircuitPolicy).
    pub fn unavailable(error: impl Into<ErrorSource>) -> Self {
        Self::new(ErrorClass::Unavailable, error)
    }

    /// Creates an `unavailable` error that delays only this event. The handler is still called for other events.
    pub(crate) fn unavailable_for_this_event(error: impl Into<ErrorSource>) -> Self {
        Self { only_this_event: true, ..Self::unavailable(error) }
    }

    /// The effect may or may not have happened. The message becomes a dead letter immediately, so that it isn't repeated
    /// blindly. An operator checks it, then replays or skips it.
    pub fn uncertain(error: impl Into<ErrorSource>) -> Self {
        Self::new(ErrorClass::Uncertain, error)
    }

    /// Marks an error as that of a request that has certainly had no effect, for example because the connection was
    /// refused. Only such an error lets a [`Step`](super::Step) call again. A timeout, a reset connection and most 5xx
    /// responses don't qualify.
    ///
    /// The error keeps its class, as in `HandlerError::not_sent(HandlerError::unavailable(error))`.
    pub fn not_sent(error: impl Into<Self>) -> Self {
        Self { is_not_sent: true, ..error.into() }
    }

    /// Whether the call that has returned this error may be repeated, although its effect mustn't be.
    pub(crate) fn allows_another_call(&self) -> bool {
        self.is_not_sent && self.class != ErrorClass::Uncertain
    }

    /// Creates an error with the class, the text and the delay of a failure.
    pub(crate) fn of_failure(failure: Failure) -> Self {
        let Failure { class, error, retry_after, only_this_event } = failure;
        Self { retry_after, only_this_event, ..Self::new(class, error) }
    }

    /// The row's lease was lost, so the handler's effects must be rolled back. For implementations of
    /// [`Finish`](super::Finish).
    #[doc(hidden)]
    pub fn lease_lost(error: impl Into<ErrorSource>) -> Self {
        Self::new(ErrorClass::LeaseExpired, error)
    }

    /// Converts an error with the class of the outermost `HandlerError` in its sources. Without one, it is transient.
    pub(crate) fn inheriting_class(error: ErrorSource) -> Self {
        let mut sources = successors(error.source(), |error| (*error).source()).take(MAX_SOURCES);
        match sources.find_map(|source| source.downcast_ref()) {
            Some(&ClassMarker(Self { class, retry_after, only_this_event, is_not_sent, .. })) => {
                Self { class, retry_after, only_this_event, is_not_sent, source: error }
            }
            None => Self::transient(error),
        }
    }

    pub(crate) fn decode(error: impl Into<ErrorSource>) -> Self {
        Self::new(ErrorClass::Decode, error)
    }

    /// Sets the delay before the next attempt, at most one day. Without it the backoff applies, and the message is
    /// retried early if the handler succeeds with others. Has no effect on terminal errors.
    pub fn retry_after(mut self, delay: Duration) -> Self {
        if self.class == ErrorClass::Transient {
            self.class = ErrorClass::Delayed;
        }
        self.retry_after = Some(delay);
        self
    }

    #[cfg(feature = "tower")]
    pub(crate) fn of_class(class: ErrorClass, retry_after: Option<Duration>, source: ErrorSource) -> Self {
        Self { retry_after, ..Self::new(class, source) }
    }

    #[cfg(feature = "tower")]
    pub(crate) fn source(&self) -> &(dyn Error + 'static) {
        &*self.source
    }

    /// The class of the error.
    pub fn class(&self) -> ErrorClass {
        self.class
    }

    /// The delay that was set with [`retry_after`](Self::retry_after).
    pub fn delay(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Converts the error to its stored form: its masked message and sources, without NUL, at most 2,000 characters.
    pub(crate) fn into_failure(self) -> Failure {
        let mut text = masked_message(&*self.source);
        let mut cause = self.source.source();
        // The limit also ends a circular chain of sources. A character has at most four bytes.
        while let Some(error) = cause
            && text.len() < 4 * MAX_ERROR_CHARS
        {
            if !error.is::<ClassMarker>() {
                text.push_str(": ");
                text.push_str(&masked_message(error));
            }
            cause = error.source();
        }
        let Self { class, retry_after, only_this_event, .. } = self;
        Failure { retry_after, only_this_event, ..Failure::new(class, &text) }
    }
}

impl<E: Into<ErrorSource>> From<E> for HandlerError {
    fn from(error: E) -> Self {
        let error: ErrorSource = error.into();
        #[cfg(feature = "seal")]
        {
            use crate::event::sensitive::SealError;
            if error.downcast_ref::<SealError>().is_some_and(SealError::is_final) {
                return Self::terminal(error);
            }
        }
        Self::inheriting_class(error)
    }
}

impl From<HandlerError> for anyhow::Error {
    fn from(error: HandlerError) -> Self {
        Self::new(WrappedError(ClassMarker(error)))
    }
}

/// A [`HandlerError`] as a standard error. The class is in its source, because the outermost error of a boxed
/// `anyhow::Error` can't be downcast.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.0.0)]
struct WrappedError(#[source] ClassMarker);

/// The link in a chain of sources that holds a handler's classification. The stored message leaves it out.
#[derive(Debug)]
struct ClassMarker(HandlerError);

impl fmt::Display for ClassMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "classified as {}", self.0.class)
    }
}

impl Error for ClassMarker {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source.source()
    }
}

/// The error's message, without its sources. It is masked like the stored text.
impl fmt::Display for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&masked_message(&*self.source))
    }
}

impl fmt::Debug for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HandlerError({}: {self})", self.class)
    }
}

/// Converts the error of a `Result` to a [`HandlerError`].
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{HandlerError, ResultExt};
/// use std::time::Duration;
///
/// fn check(cents: i64) -> Result<(), HandlerError> {
///     if cents < 0 {
///         Err("negative total").terminal()?;
///     }
///     "7".parse::<u32>().retry_after(Duration::from_secs(30))?;
///     Ok(())
/// }
/// # assert!(check(1).is_ok() && check(-1).is_err());
/// ```
pub trait ResultExt<T>: sealed::Sealed {
    /// Converts the error with [`HandlerError::transient`], which `?` does too unless the error has a class.
    ///
    /// # Errors
    ///
    /// The converted error.
    fn transient(self) -> Result<T, HandlerError>;

    /// Converts the error with [`HandlerError::terminal`].
    ///
    /// # Errors
    ///
    /// The converted error.
    fn terminal(self) -> Result<T, HandlerError>;

    /// Converts the error with [`HandlerError::unavailable`].
    ///
    /// # Errors
    ///
    /// The converted error.
    fn unavailable(self) -> Result<T, HandlerError>;

    /// Converts the error with [`HandlerError::uncertain`].
    ///
    /// # Errors
    ///
    /// The converted error.
    fn uncertain(self) -> Result<T, HandlerError>;

    /// Converts the error with [`HandlerError::transient`] and sets the delay before the next attempt.
    ///
    /// # Errors
    ///
    /// The converted error.
    fn retry_after(self, delay: Duration) -> Result<T, HandlerError>;

    /// Converts the error with [`HandlerError::not_sent`]. Use it only if **every** error of this result means that the
    /// request has had no effect.
    ///
    /// # Errors
    ///
    /// The converted error.
    fn not_sent(self) -> Result<T, HandlerError>;
}

/// Seals `ResultExt`, so that methods can be added without a breaking change.
mod sealed {
    pub trait Sealed {}
    impl<T, E> Sealed for Result<T, E> {}
}

impl<T, E: Into<HandlerError>> ResultExt<T> for Result<T, E> {
    fn transient(self) -> Result<T, HandlerError> {
        self.map_err(|error| with_class(error, ErrorClass::Transient))
    }

    fn terminal(self) -> Result<T, HandlerError> {
        self.map_err(|error| with_class(error, ErrorClass::Terminal))
    }

    fn unavailable(self) -> Result<T, HandlerError> {
        self.map_err(|error| with_class(error, ErrorClass::Unavailable))
    }

    fn uncertain(self) -> Result<T, HandlerError> {
        self.map_err(|error| with_class(error, ErrorClass::Uncertain))
    }

    fn retry_after(self, delay: Duration) -> Result<T, HandlerError> {
        self.transient().map_err(|error| error.retry_after(delay))
    }

    fn not_sent(self) -> Result<T, HandlerError> {
        self.map_err(HandlerError::not_sent)
    }
}

/// Converts an error, and replaces the class and the delay that it may have.
fn with_class(error: impl Into<HandlerError>, class: ErrorClass) -> HandlerError {
    HandlerError { class, retry_after: None, only_this_event: false, ..error.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_of_a_handler_can_check_what_an_error_says() {
        let busy = Err::<(), _>("busy").retry_after(Duration::from_secs(9)).unwrap_err();
        assert_eq!((busy.class(), busy.delay()), (ErrorClass::Delayed, Some(Duration::from_secs(9))));
        assert_eq!(busy.to_string(), "busy");
        assert_eq!(Err::<(), _>("busy").transient().unwrap_err().class(), ErrorClass::Transient);
    }
}
