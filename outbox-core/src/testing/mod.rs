//! Test tools for code that uses the outbox (feature `testing`).
//!
//! * [`MemoryStore`]: a store in memory that behaves like the SQL stores.
//! * [`Raised`]: the events that an aggregate has raised.
//! * [`Stored`]: the stored rows and their state.
//! * [`MemoryBroker`]: shows what is published.
//! * [`TestRelay`]: runs a relay with a clock that the test controls, and simulates crashes.
//!
//! Failed assertions print **payloads**. Nothing outside this module does.
//!
//! ```
//! # use outbox_core as outbox_seaorm;
//! # use outbox_core::OutboxEvent;
//! # use schemars::JsonSchema;
//! # use serde::{Deserialize, Serialize};
//! # #[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
//! # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
//! # struct OrderPlaced { order_id: i32 }
//! use outbox_seaorm::{HandlerError, MessageContext, Router, testing::{MemoryStore, Stored, TestRelay}};
//!
//! async fn fails_twice(_: OrderPlaced, cx: MessageContext) -> Result<(), HandlerError> {
//!     if cx.attempt() < 3 { Err(HandlerError::transient("not yet")) } else { Ok(()) }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let store = MemoryStore::default();
//! store.append(OrderPlaced { order_id: 7 });
//!
//! let router = Router::builder().on("mail.confirm-order", fails_twice).build()?;
//! let mut relay = TestRelay::new(store, router);
//! relay.drain().await.assert_all_dispatched(); // the backoff passes without waiting
//!
//! let placed = Stored::of(relay.store()).await.one::<OrderPlaced>();
//! assert_eq!((placed.event.order_id, placed.row.attempts), (7, 3));
//! # Ok(())
//! # }
//! ```

mod broker;
mod fault;
mod memory_store;
mod raised;
mod relay;
pub(crate) mod side_work;
mod stored;
mod waiting;

pub use crate::{store_rules::HistoryEntry, test_clock::with_clock_at};
pub use broker::{MemoryBroker, MemorySubscription};
pub use fault::FaultPoint;
pub use memory_store::MemoryStore;
pub use raised::Raised;
pub use relay::{DrainReport, PassResult, TestRelay};
pub use stored::{Inspect, Stored, StoredEvent};
