//! Input and output of a command.

use crate::failure::Failure;
use outbox_core::spi::{hide_logins, one_line, visible};
use std::{
    fmt,
    io::{self, BufRead, ErrorKind, IsTerminal, Write},
};

/// The width of a progress bar, in characters.
const BAR_WIDTH: u64 = 20;

/// Formats a progress bar, followed by `text`.
pub(crate) fn progress_bar(percent: u64, text: &str) -> String {
    let cells: String =
        (0..BAR_WIDTH).map(|n| if n < percent * BAR_WIDTH / 100 { '#' } else { '-' }).collect();
    format!("[{cells}] {percent:>2} %  {text}")
}

/// The streams that a command reads and writes.
pub struct Console {
    input: Box<dyn BufRead + Send>,
    output: Box<dyn Write + Send>,
    errors: Box<dyn Write + Send>,
    is_interactive: bool,
    /// The first error while writing output.
    output_error: Option<io::Error>,
    /// The progress bar that was shown last.
    bar: String,
    /// The reason for a wait that was shown last.
    wait: Option<String>,
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").field("is_interactive", &self.is_interactive).finish_non_exhaustive()
    }
}

impl Console {
    /// The standard streams of this process; interactive if standard input and standard error are terminals.
    pub fn stdio() -> Self {
        let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
        let input = Box::new(io::BufReader::new(io::stdin()));
        Self::new(input, Box::new(io::stdout()), Box::new(io::stderr()), is_interactive)
    }

    /// Creates a console with custom streams. Commands prompt for confirmation only if `is_interactive`.
    pub fn new(
        input: Box<dyn BufRead + Send>,
        output: Box<dyn Write + Send>,
        errors: Box<dyn Write + Send>,
        is_interactive: bool,
    ) -> Self {
        Self { input, output, errors, is_interactive, output_error: None, bar: String::new(), wait: None }
    }

    /// Writes a line of output, with terminal control characters escaped. Write errors are deferred to
    /// [`finish`](Self::finish), so that no command stops half-way.
    pub(crate) fn print(&mut self, text: &str) {
        self.print_part(text);
        self.print_part("\n");
    }

    /// Like [`print`](Self::print), but adds no line break.
    pub(crate) fn print_part(&mut self, text: &str) {
        if self.output_error.is_none() {
            self.output_error = write!(self.output, "{}", visible(text)).err();
        }
    }

    /// Writes a line to standard error. An error can quote a URL that was passed as the wrong argument, so logins are hidden.
    pub(crate) fn print_error(&mut self, text: &str) {
        // An error here can't be reported anywhere.
        drop(writeln!(self.errors, "{}", visible(&hide_logins(text))));
    }

    /// Shows a progress bar on standard error, and each new reason for a wait above it. A terminal redraws the bar in one line. A log
    /// gets a line whenever the bar's filled part changes.
    pub(crate) fn show_progress(&mut self, bar: &str, wait: Option<&str>) {
        if let Some(reason) = wait.filter(|_| wait != self.wait.as_deref()) {
            self.end_progress();
            self.print_error(&format!("waiting, because {}", one_line(reason)));
        }
        self.wait = wait.map(str::to_owned);

        let filled = |bar: &str| bar.matches('#').count();
        if self.is_interactive {
            let width = self.bar.len();
            drop(write!(self.errors, "\r{bar:width$}").and_then(|()| self.errors.flush()));
        } else if filled(bar) > filled(&self.bar) {
            self.print_error(bar);
        }
        bar.clone_into(&mut self.bar);
    }

    /// Removes the progress bar from a terminal.
    pub(crate) fn end_progress(&mut self) {
        if self.is_interactive && !self.bar.is_empty() {
            drop(write!(self.errors, "\r{}\r", " ".repeat(self.bar.len())));
        }
    }

    /// Flushes the output and reports the first write error. A closed pipe (`outbox list | head`) is not an error.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        if self.output_error.is_none() {
            self.output_error = self.output.flush().err();
        }
        match self.output_error.take() {
            Some(error) if error.kind() != ErrorKind::BrokenPipe => Err(Failure::output(&error)),
            _ => Ok(()),
        }
    }

    /// Prints `question` and prompts for confirmation. Fails if the operator declines, or if the console isn't
    /// interactive.
    pub(crate) fn confirm(&mut self, question: &str) -> Result<(), Failure> {
        self.print_error(question);
        if !self.is_interactive {
            return Err(Failure::refused("nothing was changed; add --yes to confirm without a terminal"));
        }
        drop(write!(self.errors, "Type yes to continue: ").and_then(|()| self.errors.flush()));
        let mut answer = String::new();
        if self.input.read_line(&mut answer).is_ok() && answer.trim() == "yes" {
            return Ok(());
        }
        Err(Failure::refused("nothing was changed; the answer was not yes"))
    }
}
