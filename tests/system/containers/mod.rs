//! Processes with the restrictions of a container. `unshare` gives each its own namespaces.

/// Signals for the first process, which ignores a signal unless it has a handler.
mod signals;

/// SQLite without a writable folder for temporary files.
mod temporary_files;

use std::process::Stdio;
use tokio::process::Command;

/// Prepares a command that runs its arguments in new namespaces. It needs no privileges.
fn unshare(namespaces: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.arg("--map-root-user").args(namespaces).stdin(Stdio::null()).kill_on_drop(true);
    command
}
