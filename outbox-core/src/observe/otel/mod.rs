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

mod instruments;
mod metrics;
mod names;
#[cfg(feature = "prometheus")]
mod prometheus;
mod trace;
mod w3c;

#[cfg(feature = "prometheus")]
pub use self::prometheus::Prometheus;
pub use metrics::Metrics;
pub use names::{METRICS, MetricInfo};
pub use trace::{Propagation, propagate};
