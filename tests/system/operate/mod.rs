//! Tools for operators: CLI, doctor, observers, metrics.

/// The command line, run as a separate process.
mod cli;

/// The doctor: each problem is created and must be found.
mod doctor;

/// Observers of relays, and the monitor.
mod observe;

/// The latency of each kind of handler.
mod latency;

/// OpenTelemetry metrics and traces, and the alerts in the docs.
mod otel;
mod repairs;

/// The archive before a purge.
mod archive;

/// The commands for a backup in the docs.
mod backup;

/// The data of one customer is on no other customer's rows, and a typo doesn't hide it.
mod one_customer;

/// An erasure deletes one person's events, and loses no one else's work.
mod erase;
