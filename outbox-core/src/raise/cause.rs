//! The cause of an event: the message that is being handled while the event is raised, or a request with its
//! [`EventMetadata`](super::EventMetadata).
//!
//! The router sets it as a task-local around each handler. Spawned tasks and other threads don't inherit it; use
//! [`MessageContext::scope`](crate::MessageContext::scope) there.

use crate::{event::MessageId, raise::trace::TraceContext};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// The metadata that newly raised events inherit from the handled message or the current request.
#[derive(Clone, Default)]
pub(crate) struct Cause {
    /// The id of the handled message, which becomes the causation id of new events.
    pub(crate) message_id: Option<MessageId>,
    /// The correlation id of the request or the handled message. Falls back to the handled message's own id.
    pub(crate) correlation_id: Option<String>,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) headers: BTreeMap<String, String>,
}

/// Omits the headers, which can be private.
impl fmt::Debug for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cause")
            .field("message_id", &self.message_id)
            .field("correlation_id", &self.correlation_id)
            .finish_non_exhaustive()
    }
}

tokio::task_local! {
    static CURRENT: Arc<Cause>;
}

/// Runs a closure so that the events that it raises inherit from `cause`.
pub(crate) fn scope_sync<T>(cause: &Arc<Cause>, work: impl FnOnce() -> T) -> T {
    CURRENT.sync_scope(cause.clone(), work)
}

/// Runs a future so that the events that it raises inherit from `cause`.
pub(crate) fn scope<F: Future>(cause: Arc<Cause>, future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(cause, future)
}

/// Returns the metadata that events raised by this task inherit, such as the correlation id.
pub(crate) fn current() -> Option<Arc<Cause>> {
    CURRENT.try_with(Arc::clone).ok()
}
