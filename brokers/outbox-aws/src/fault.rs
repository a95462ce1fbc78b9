//! What the errors of AWS mean for a message.

use aws_smithy_runtime_api::client::result::SdkError;
use aws_smithy_types::error::metadata::ProvideErrorMetadata;
use outbox_core::publish::{DestinationProblem, PublishError};
use std::error::Error;

const MISSING: [&str; 5] = [
    "AWS.SimpleQueueService.NonExistentQueue",
    "QueueDoesNotExist",
    "NotFound",
    "NotFoundException",
    "ResourceNotFoundException",
];

const DENIED: [&str; 6] = [
    "AccessDenied",
    "AccessDeniedException",
    "AuthorizationError",
    "InvalidAccountIdException",
    "NotAuthorizedForDetailTypeException",
    "NotAuthorizedForSourceException",
];

/// Only these blame the message. After an unknown error of a whole request, its messages wait.
const INVALID: [&str; 14] = [
    "AWS.SimpleQueueService.BatchRequestTooLong",
    "BatchRequestTooLong",
    "InvalidArgument",
    "InvalidAttributeName",
    "InvalidAttributeValue",
    "InvalidMessageContents",
    "InvalidParameter",
    "InvalidParameterValue",
    "MalformedDetail",
    "MessageTooLong",
    "ParameterValueInvalid",
    "RedactionFailure",
    "ValidationError",
    "ValidationException",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Missing,
    Denied,
    Invalid,
    /// Throttling, an outage, expired credentials, or anything unknown.
    Temporary,
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) text: String,
}

impl Fault {
    pub(crate) fn invalid(text: impl std::fmt::Display) -> Self {
        Self { kind: Kind::Invalid, text: text.to_string() }
    }

    pub(crate) fn temporary(text: impl Into<String>) -> Self {
        Self { kind: Kind::Temporary, text: text.into() }
    }

    /// The error of a request, or of one entry. AWS also blames the sender for throttling, and for keys that it can't use.
    pub(crate) fn of_code(code: &str, message: Option<&str>, is_senders_fault: bool) -> Self {
        let is_temporary = code.contains("Throttl") || code.to_ascii_uppercase().starts_with("KMS");
        let kind = match code {
            _ if MISSING.contains(&code) => Kind::Missing,
            _ if DENIED.contains(&code) => Kind::Denied,
            _ if INVALID.contains(&code) || (is_senders_fault && !is_temporary) => Kind::Invalid,
            _ => Kind::Temporary,
        };
        Self { kind, text: format!("{code}: {}", message.unwrap_or("no details")) }
    }

    /// The result of a check that has failed with it. `create` is the command that creates the destination.
    pub(crate) fn problem(self, destination: &str, create: &str) -> Result<DestinationProblem, PublishError> {
        match self.kind {
            Kind::Missing => Ok(problem(
                destination,
                "it doesn't exist",
                &format!("create it with `{create}`, or check the region and the account"),
            )),
            Kind::Invalid => Ok(problem(destination, &self.text, "correct its name")),
            Kind::Denied => Err(PublishError::rejected(self.text)),
            Kind::Temporary => Err(PublishError::unavailable(self.text)),
        }
    }
}

pub(crate) fn problem(destination: &str, problem: &str, remedy: &str) -> DestinationProblem {
    DestinationProblem {
        destination: destination.to_owned(),
        problem: problem.to_owned(),
        remedy: remedy.to_owned(),
    }
}

impl<E: ProvideErrorMetadata + Error + 'static, R: std::fmt::Debug> From<SdkError<E, R>> for Fault {
    fn from(error: SdkError<E, R>) -> Self {
        if let Some(code) = error.code() {
            return Self::of_code(code, error.message(), false);
        }
        // The SDK's own description has the whole response, which can repeat a payload.
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        Self::temporary(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}

impl From<Fault> for PublishError {
    fn from(Fault { kind, text }: Fault) -> Self {
        match kind {
            // A right can be granted, and other destinations can work meanwhile.
            Kind::Missing | Kind::Denied => Self::no_destination(text),
            Kind::Invalid => Self::rejected(text),
            Kind::Temporary => Self::unavailable(text),
        }
    }
}
