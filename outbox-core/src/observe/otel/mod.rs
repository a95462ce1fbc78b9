//! OpenTelemetry: metrics of relays and outboxes, and links between traces (feature `opentelemetry`).
//!
//! With `start`, pass the [`Metrics`] to `StartOptions::metrics`. For a relay that you assemble:
//!
//! ```no_run
//! # use outbox_core as outbox_seaorm;
//! # async fn run<S: outbox_core::OutboxOperator + outbox_core::OutboxStore + Clone>(store: S, router: outbox_core::Router)
//! # -> Result<(), Box<dyn std::error::Error>> {
//! use outbox_seaorm::{Monitor, Relay, otel};
//!
//! otel::propagate()?; // needs a `tracing_opentelemetry` layer in the application's subscriber
//! let metrics = otel::Metrics::new(&opentelemetry::global::meter("outbox"));
//! let relay = Relay::new(store.clone(), router).observe(metrics.relay());
//! let monitor = Monitor::new(store).on_signals(metrics.signals());
//! # let _ = (relay, monitor);
//! # Ok(())
//! # }
//! ```
//!
//! # Limits
//!
//! * If a lease is lost, `outbox.attempts` counts only the dead letters of that batch.
//! * A monitor counts up to 10,000 unfinished rows of each event; `is_complete` is false if there are more.
//! * `outbox.handler.latency` and `outbox.delivery.duration` compare the clocks of two machines. If a scheduled event
//!   was moved, the retries of an ordinary handler count from its original time.

mod instruments;
mod metrics;
#[cfg(feature = "prometheus")]
mod prometheus;
mod trace;
mod w3c;

#[cfg(feature = "prometheus")]
pub use self::prometheus::Prometheus;
pub use super::names::{METRICS, MetricInfo};
pub use metrics::Metrics;
pub use trace::{Propagation, propagate};
