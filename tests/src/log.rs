//! Captures log messages, in tests that have a [process of their own](crate::test).
//!
//! `tracing` stores for the whole process whether a message is wanted. It can get that wrong if another thread logs the message
//! for the first time while a test begins to listen.

use std::{
    io,
    sync::{Arc, Mutex},
};
use tracing::{Level, subscriber::DefaultGuard};

/// What is logged on this thread, without times and colours.
///
/// Tasks of other threads aren't included, so use it in tests with one thread.
#[derive(Clone, Debug, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Records messages of this level and above until the guard is dropped.
    pub fn start(level: Level) -> (Self, DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .with_max_level(level)
            .with_ansi(false)
            .without_time();
        (log, tracing::subscriber::set_default(subscriber.finish()))
    }

    /// Records the messages of all threads at level `info`, such as those of SQLite's workers. The subscriber stays installed.
    pub fn of_all_threads() -> Self {
        Self::of_all_threads_from(Level::INFO)
    }

    /// Records the messages of all threads at this level and above. The subscriber stays installed.
    pub fn of_all_threads_from(level: Level) -> Self {
        let log = Self::default();
        let writer = log.clone();
        tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .with_max_level(level)
            .with_ansi(false)
            .init();
        log
    }

    /// Forgets everything so far.
    pub fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    /// Everything so far.
    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns what `run` logs on this thread.
pub fn logged(level: Level, run: impl FnOnce()) -> String {
    let (log, _guard) = Log::start(level);
    run();
    log.text()
}
