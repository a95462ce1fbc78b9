//! Logs and traces.

/// What backfills log.
mod backfill;

/// Events that are dropped without a save.
mod buffer;

/// Foreign keys and tables with which rows change without events.
mod cascades;

/// What consumers log.
mod consumer;

/// Entities with the same name.
mod names;

/// How the outage of a broker is logged, and how soon it ends.
mod outage;

/// What relays log.
mod relay;

/// What relays log about recurring events.
mod schedules;

/// What `start` adds to the application's log.
mod start;

/// Traces from an event to its handler.
mod trace;
