//! Metadata for all events of a request.

use super::cause::{self, Cause};
use std::sync::Arc;

/// A correlation id and headers for all events that a part of your program raises, such as an HTTP request.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_core::{EventBuffer, OutboxEvent};
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// use outbox_seaorm::EventMetadata;
///
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1)]
/// # struct OrderPlaced { order_id: i32 }
/// # struct Order;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// # let mut order = EventBuffer::<Order>::default();
/// let metadata = EventMetadata::default().with_correlation_id("request-17").with_header("tenant", "acme");
/// metadata.scope(async { order.raise(OrderPlaced { order_id: 7 }) }).await;
/// # assert_eq!(order.resolve(&Order).unwrap()[0].correlation_id.as_deref(), Some("request-17"));
/// # order.discard();
/// # }
/// ```
///
/// Events of a handler also keep what they inherit from the handled message. Scopes can be nested. Spawned tasks
/// inherit the metadata only through [`current`](Self::current). If a value is too long, the save fails.
#[derive(Clone, Debug, Default)]
pub struct EventMetadata(Cause);

impl EventMetadata {
    /// Returns the metadata that events raised by this task get now, from its request or from the message that it handles. Use
    /// it to pass them on to a spawned task.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// use outbox_seaorm::EventMetadata;
    ///
    /// # async fn import_prices() {}
    /// # async fn request() -> Result<(), tokio::task::JoinError> {
    /// tokio::spawn(EventMetadata::current().scope(import_prices())).await
    /// # }
    /// ```
    ///
    /// Call it before the task is spawned. Inside the task, there is no metadata to return.
    pub fn current() -> Self {
        Self(cause::current().as_deref().cloned().unwrap_or_default())
    }

    /// Sets the correlation id, for example the id of the request.
    pub fn with_correlation_id(mut self, id: impl Into<String>) -> Self {
        self.0.correlation_id = Some(id.into());
        self
    }

    /// Adds a header.
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.headers.insert(name.into(), value.into());
        self
    }

    /// Gives the metadata to all events that the future raises.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        cause::scope(self.into_cause(), future)
    }

    /// Gives the metadata to all events that the closure raises.
    pub fn scope_sync<T>(self, work: impl FnOnce() -> T) -> T {
        cause::scope_sync(&self.into_cause(), work)
    }

    /// Returns the metadata that this task's events already inherit, overlaid with this metadata.
    fn into_cause(self) -> Arc<Cause> {
        let mut cause = cause::current().as_deref().cloned().unwrap_or_default();
        cause.message_id = self.0.message_id.or(cause.message_id);
        cause.trace = self.0.trace.or(cause.trace);
        cause.correlation_id = self.0.correlation_id.or(cause.correlation_id);
        cause.headers.extend(self.0.headers);
        Arc::new(cause)
    }
}
