//! Work that a process does alongside its relay, and that a test's `drain` has to finish too.

use crate::event::EventName;
use std::{pin::Pin, sync::Arc};

/// Takes one step of such work. The argument has the events that the test's relay handles or ignores.
pub type SideWork =
    Arc<dyn Fn(Vec<EventName>) -> Pin<Box<dyn Future<Output = SideStep> + Send>> + Send + Sync>;

/// The result of one step of [`SideWork`].
#[derive(Debug, Default)]
pub struct SideStep {
    /// Whether the step has made progress, so that a further pass or step may find work.
    pub has_advanced: bool,
    /// What the work has left undone so far.
    pub warnings: Vec<String>,
}
