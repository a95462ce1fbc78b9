//! Classifies AWS errors.

use aws_smithy_runtime_api::client::result::SdkError;
use aws_smithy_types::error::metadata::ProvideErrorMetadata;
use outbox_core::{SetupRisk, publish::PublishError};
use std::{error::Error, fmt};

/// The AWS error codes for a missing destination. The two SQS codes must stay first, because they are selected by
/// index.
const MISSING_CODES: [&str; 5] = [
    "AWS.SimpleQueueService.NonExistentQueue",
    "QueueDoesNotExist",
    "NotFound",
    "NotFoundException",
    "ResourceNotFoundException",
];

const DENIED_CODES: [&str; 6] = [
    "AccessDenied",
    "AccessDeniedException",
    "AuthorizationError",
    "InvalidAccountIdException",
    "NotAuthorizedForDetailTypeException",
    "NotAuthorizedForSourceException",
];

/// The AWS error codes that mean that a message is invalid. If a whole request fails with an unknown code, its messages
/// are retried later instead of being rejected.
const INVALID_CODES: [&str; 14] = [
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
    /// The destination's KMS key can't be used.
    Key,
    Throttled,
    /// An outage, expired credentials, or anything unknown.
    Temporary,
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) text: String,
    /// Advice on which permission to grant, if a missing permission may have caused the fault.
    permission_hint: Option<&'static str>,
}

impl Fault {
    pub(crate) fn invalid(text: impl fmt::Display) -> Self {
        Self { kind: Kind::Invalid, text: text.to_string(), permission_hint: None }
    }

    pub(crate) fn temporary(text: impl Into<String>) -> Self {
        Self { kind: Kind::Temporary, text: text.into(), permission_hint: None }
    }

    /// Classifies the error code of a request or of a batch entry. Known codes take precedence over `is_senders_fault`,
    /// which AWS also sets for throttling and for unusable KMS keys.
    pub(crate) fn of_code(code: &str, message: Option<&str>, is_senders_fault: bool) -> Self {
        let kind = match code {
            _ if MISSING_CODES.contains(&code) => Kind::Missing,
            _ if DENIED_CODES.contains(&code) => Kind::Denied,
            _ if code.contains("Throttl") || code == "TooManyRequestsException" => Kind::Throttled,
            _ if code.to_ascii_uppercase().starts_with("KMS") => Kind::Key,
            _ if INVALID_CODES.contains(&code) || is_senders_fault => Kind::Invalid,
            _ => Kind::Temporary,
        };
        Self { kind, text: format!("{code}: {}", message.unwrap_or("no details")), permission_hint: None }
    }

    /// Attaches advice on which permission to grant, if the fault may be a denial and has no advice yet. A missing
    /// queue counts too, because SQS reports an inaccessible queue as missing.
    pub(crate) fn with_permission_hint(self, permission_hint: &'static str) -> Self {
        let is_hidden =
            self.kind == Kind::Missing && MISSING_CODES[..2].iter().any(|code| self.text.starts_with(code));
        Self {
            permission_hint: self
                .permission_hint
                .or((self.kind == Kind::Denied || is_hidden).then_some(permission_hint)),
            ..self
        }
    }

    /// Returns whether SQS responded with "The specified queue does not exist or you do not have access to it."
    pub(crate) fn may_be_denied(&self) -> bool {
        self.kind == Kind::Missing && self.text.contains("have access")
    }

    pub(crate) fn into_denied(self) -> Self {
        Self { kind: Kind::Denied, ..self }
    }

    /// Returns whether a different API call for the same destination could succeed despite this fault.
    pub(crate) fn other_calls_may_succeed(&self) -> bool {
        matches!(self.kind, Kind::Denied | Kind::Key | Kind::Throttled)
    }

    /// Converts the fault of a destination check into a fatal risk, or into an error if the check was
    /// inconclusive. `create` is the command that creates the destination.
    pub(crate) fn into_risk(self, destination: &str, create: &str) -> Result<SetupRisk, PublishError> {
        let fatal =
            |code, problem: &str, fix: &str| Ok(SetupRisk::new(code, destination, problem, fix).fatal());
        let create = format!("create it with `{create}`, or check the region and the account");
        match self.kind {
            Kind::Missing if let Some(hint) = self.permission_hint => {
                let problem = "it doesn't exist, or this login may not see it";
                fatal("destination-missing", problem, &format!("{create}; if it exists, {hint}"))
            }
            Kind::Missing => fatal("destination-missing", "it doesn't exist", &create),
            Kind::Invalid => fatal("destination-unusable", &self.text, "correct its name"),
            Kind::Denied | Kind::Key => Err(PublishError::rejected(self.to_string())),
            Kind::Throttled | Kind::Temporary => Err(PublishError::unavailable(self.text)),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text.trim_end_matches('.'))?;
        match (self.kind, self.permission_hint) {
            (Kind::Key, _) => f.write_str(
                "; check that its key in KMS is enabled, and allow `kms:Decrypt` and, to publish, `kms:GenerateDataKey`",
            ),
            (Kind::Missing, Some(permission_hint)) => write!(f, "; if it exists, {permission_hint}"),
            (_, Some(permission_hint)) => write!(f, "; {permission_hint}"),
            (_, None) => Ok(()),
        }
    }
}

impl<E: ProvideErrorMetadata + Error + 'static, R: fmt::Debug> From<SdkError<E, R>> for Fault {
    fn from(error: SdkError<E, R>) -> Self {
        if let Some(code) = error.code() {
            return Self::of_code(code, error.message(), false);
        }
        // Use only the chain of causes: the SDK's full description includes the response, which can echo a payload.
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        Self::temporary(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}

impl From<Fault> for PublishError {
    fn from(fault: Fault) -> Self {
        let text = fault.to_string();
        match fault.kind {
            // An operator can grant the permission, and other destinations can work meanwhile.
            Kind::Missing | Kind::Denied | Kind::Key => Self::no_destination(text),
            Kind::Invalid => Self::rejected(text),
            Kind::Throttled | Kind::Temporary => Self::unavailable(text),
        }
    }
}
