//! The relay: claims, marks, crashes, outages, several relays at once.

/// The relay's loop: late commits, wake-ups, polling, stopping, statement counts.
mod run;

/// Lease renewal, pauses, retention, and relays that know each other.
mod leases;

/// Unreadable rows, rejected marks, and databases and handlers that hang must not stop a relay.
mod faults;

/// Unavailable and paused handlers use no attempts and don't delay others.
mod circuits;

/// The events of one customer are paused.
mod paused_headers;

/// Relays with different handlers, as during a deploy.
mod deploy;

/// Independent handlers, and catching up.
mod independent;

/// Handlers that record their calls, for the tests of deploys.
mod builds;

/// Renamed, retired and deleted handlers.
mod renamed_schedules;
mod renames;

/// Databases that are down or read-only for a while.
mod outage;

/// Relays in other processes that are stopped and killed.
mod crash;

/// Handlers with their own transaction, in relay processes that are killed.
#[cfg(unix)] // It sends signals.
mod kill;

/// Claims and marks of a backlog.
mod side_by_side;

/// Many relays, producers, purges and operators at once; ids of any size.
mod together;

/// How events share slots, claims and memory.
mod shares;

/// Restored dumps, large backlogs and old snapshots.
mod backlog;

/// Wake-ups between processes.
mod notify;

/// Poolers between relay and database.
mod pooler;

/// Regression tests for failures that were found by attacking the relay.
mod edge_cases;

/// Relays in a task of their own.
mod spawn;

/// Handlers that get several events in one call.
mod batches;

/// Batch handlers with a transaction are called before their events are handed over.
mod claim_reports;
mod direct_batches;
mod direct_calls;

/// Rates over all relays.
mod rates;

/// Tenants that are down or slow, with and without `circuit_by`.
mod tenants;

/// Events that fail beside healthy ones, and what waiting rows and idle handlers cost.
mod fairness;

/// The start of tables and relay in one call.
mod start;

/// Workers, web processes and consumers from `StartOptions`.
mod processes;

/// A database's clock that was set back.
mod clock;

/// The pools that `start` opens for the relay and its handlers.
mod own_pools;

/// Servers and logins that have few connections.
mod connection_limits;

/// Which relays a commit wakes.
mod wakeups;

/// What an idle relay asks its store.
mod idle;

/// The check that replaces idle polls.
mod idle_check;

/// Claims under a steady load, and under a light one.
mod steady_load;

/// Events on a cron schedule.
mod recurring;

/// What a schedule does with the occurrences of an outage.
mod missed_occurrences;
