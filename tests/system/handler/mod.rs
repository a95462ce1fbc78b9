//! Routing events to handlers; transactions, layers and the inbox for handlers.

/// The router: errors at build time, dispatching, and isolation of failing handlers.
mod router;

/// Handlers with transactions.
mod tx;

/// Tower layers around handlers.
mod tower;

/// The inbox, which detects duplicate messages.
mod inbox;

/// The inbox in a transaction of sqlx.
mod with_sqlx;

/// Handlers that return `anyhow::Result`.
mod with_anyhow;

/// Handlers of several events.
mod sets;

/// Calls to providers whose results are stored.
mod steps;

/// Warnings about handlers that can lose their order, and about payloads that change.
mod warnings;

/// Values and secrets are removed from errors before they are stored or logged.
mod masks;
