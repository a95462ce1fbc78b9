//! Errors and exit codes.

use outbox_core::{StoreError, StoreErrorKind, operate::OperateError};
use std::{fmt, process::ExitCode};

/// Exit codes of a command. They are stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: the command succeeded, and `doctor` found no problems.
    Success,
    /// 1: `doctor` found problems, or an action was refused, at least for some rows.
    Refused,
    /// 2: the arguments are invalid.
    Usage,
    /// 3: the database is unreachable, lacks the tables, or returned an error.
    Database,
    /// 4: the output could not be written, for instance because the disk is full.
    Output,
}

impl Exit {
    /// The numeric exit code.
    pub const fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::Refused => 1,
            Self::Usage => 2,
            Self::Database => 3,
            Self::Output => 4,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        exit.code().into()
    }
}

/// An error that ends a command.
#[derive(Debug)]
pub(crate) struct Failure {
    exit: Exit,
    message: String,
}

impl Failure {
    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self { exit: Exit::Refused, message: message.into() }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { exit: Exit::Usage, message: message.into() }
    }

    pub(crate) fn database(message: impl Into<String>) -> Self {
        Self { exit: Exit::Database, message: message.into() }
    }

    pub(crate) fn output(error: &std::io::Error) -> Self {
        Self { exit: Exit::Output, message: format!("cannot write output: {error}") }
    }

    pub(crate) fn exit(&self) -> Exit {
        self.exit
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let hint = match error.kind() {
            StoreErrorKind::Setup => ". If the tables have a prefix, `outbox doctor` finds it",
            _ => "",
        };
        Self::database(format!("{error}{hint}"))
    }
}

impl From<OperateError> for Failure {
    fn from(error: OperateError) -> Self {
        match error {
            OperateError::Store(error) => error.into(),
            error @ (OperateError::Text { .. }
            | OperateError::Version { .. }
            | OperateError::Selection { .. }
            | OperateError::Pattern { .. }) => Self::usage(error.to_string()),
            error => Self::refused(error.to_string()),
        }
    }
}
