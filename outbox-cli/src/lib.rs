//! Command line for a transactional outbox on PostgreSQL, MySQL/MariaDB, SQLite or MongoDB. `docs/cli.md` describes it.
//!
//! It is a thin layer over [`OutboxTools`](outbox_core::OutboxTools). You can
//! embed it in your own program:
//!
//! ```no_run
//! # async fn run() -> outbox_cli::Exit {
//! let mut console = outbox_cli::Console::stdio();
//! outbox_cli::run(std::env::args_os(), &mut console).await
//! # }
//! ```
//!
//! # Limits
//!
//! * A batch that contains an event with a paused header is handled event by event.
//! * Control characters in stored text are escaped, as in `\u202e`. Printed commands with unusual names need bash or
//!   zsh.
//! * Searches by message, relay, unfinished state or dead letters are fast with up to 100,000 rows in that state.
//!   Others scan the table.
//! * `outbox show` lacks some history: a catch-up replaces the handler's earlier delivery, and `retire` deletes its
//!   open ones. A failed batch whose events then succeed one by one appears only in logs and metrics.

mod archive;
mod args;
mod commands;
mod connect;
mod console;
mod failure;
mod first_process;
mod json;
mod table;
mod usage;
mod values;

pub use console::Console;
pub use failure::Exit;

use clap::{CommandFactory, Parser, error::ErrorKind};
use std::{ffi::OsString, process::ExitCode};

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let runtime = first_process::exit_on_signals()
        .and_then(|()| tokio::runtime::Builder::new_current_thread().enable_all().build());
    let mut console = Console::stdio();
    match runtime {
        Ok(runtime) => runtime.block_on(run(std::env::args_os(), &mut console)).into(),
        Err(error) => {
            console.print_error(&format!("error: cannot start the async runtime: {error}"));
            Exit::Output.into()
        }
    }
}

/// Runs one command. The first argument is the program's name.
///
/// # Cancel safety
///
/// If the future is dropped, rows that were already changed stay changed, and the current batch is rolled back.
pub async fn run<I>(arguments: I, console: &mut Console) -> Exit
where
    I: IntoIterator<Item: Into<OsString> + Clone>,
{
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let cli = match args::Cli::try_parse_from(args::with_joined_values(&args::Cli::command(), &arguments)) {
        Ok(cli) => cli,
        Err(error) => return help_or_usage_error(&error, &arguments, console),
    };
    let result = commands::run(&cli, console).await;
    match result.and_then(|exit| console.finish().map(|()| exit)) {
        Ok(exit) => exit,
        Err(failure) => {
            console.print_error(&format!("error: {failure}"));
            failure.exit()
        }
    }
}

/// Prints a clap error and returns the exit code. clap also reports `--help` and `--version` as errors.
fn help_or_usage_error(error: &clap::Error, arguments: &[OsString], console: &mut Console) -> Exit {
    let text = error.to_string();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        console.print(text.trim_end());
        return console.finish().map_or_else(|failure| failure.exit(), |()| Exit::Success);
    }
    let arguments: Vec<_> =
        arguments.iter().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    console.print_error(usage::usage_error(error, &arguments).trim_end());
    Exit::Usage
}
