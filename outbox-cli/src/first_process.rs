//! Lets signals end the first process of a container. The kernel discards a signal for which that process has no handler.

use crate::args::Cli;
use clap::CommandFactory;
use outbox_core::stop_signal;
use std::{io, process, thread};

/// The code that a shell reports for a process which SIGTERM has ended.
const TERMINATED: i32 = 143;

/// Exits on SIGTERM or Ctrl-C, if this is process 1. The listener has its own thread, because a prompt blocks that of the command.
pub(crate) fn exit_on_signals() -> io::Result<()> {
    if process::id() != 1 {
        return Ok(());
    }
    // A signal is the normal end of the console.
    let matches = Cli::command().ignore_errors(true).try_get_matches();
    let is_console = matches.is_ok_and(|matches| matches.subcommand_name() == Some("web"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    thread::Builder::new().spawn(move || {
        runtime.block_on(stop_signal());
        process::exit(if is_console { 0 } else { TERMINATED });
    })?;
    Ok(())
}
