//! Runs the command line as a separate process.

use crate::{database::TestDatabase, process::program, wait::TIMEOUT};
use std::process::Stdio;
use tokio::process::Command;

/// Exit code and output of a finished command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finished {
    /// Exit code.
    pub code: Option<i32>,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl Finished {
    /// Parses standard output as JSON.
    ///
    /// # Panics
    ///
    /// If it is not JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts that the command succeeded.
    ///
    /// # Panics
    ///
    /// If it failed.
    #[track_caller]
    pub fn success(self) -> Self {
        assert_eq!(self.code, Some(0), "{self:?}");
        self
    }

    /// Asserts the exit code and a part of the output.
    ///
    /// # Panics
    ///
    /// If one of them differs.
    #[track_caller]
    pub fn failed(self, code: i32, message: &str) -> Self {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.err.contains(message) || self.out.contains(message), "{message:?} is not in {self:?}");
        self
    }
}

/// Prepares a command without a terminal and without the `DATABASE_URL` of the test's environment.
///
/// # Panics
///
/// If the program was not built.
pub fn command(arguments: &[&str]) -> Command {
    command_of("outbox_command", arguments)
}

fn command_of(name: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program(name));
    command.args(arguments).env_remove("DATABASE_URL").stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a command until it exits.
///
/// # Panics
///
/// If it cannot be started or doesn't exit in time.
pub async fn finish(mut command: Command) -> Finished {
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.expect("the command exits").unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Finished { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// Runs `outbox` with `DATABASE_URL` set to the test's database.
///
/// # Panics
///
/// As [`finish`].
pub async fn outbox(database: &TestDatabase, arguments: &[&str]) -> Finished {
    outbox_at(&database.url, arguments).await
}

/// Runs `outbox` with this `DATABASE_URL`.
///
/// # Panics
///
/// As [`finish`].
pub async fn outbox_at(url: &str, arguments: &[&str]) -> Finished {
    let mut command = command(arguments);
    command.env("DATABASE_URL", url);
    finish(command).await
}

/// Runs the `outbox` with the feature `mongodb`, which `scripts/test.sh` builds, with this `DATABASE_URL`.
///
/// # Panics
///
/// As [`finish`].
pub async fn outbox_on_mongodb(url: &str, arguments: &[&str]) -> Finished {
    let mut command = command_of("outbox", arguments);
    command.env("DATABASE_URL", url);
    finish(command).await
}
