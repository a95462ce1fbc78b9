//! Saving aggregates and their events in one transaction.

/// Saves of single aggregates.
mod aggregate;

/// Aggregates whose entities have the form of SeaORM 1.x.
mod older_form;

/// Saves inside the caller's transactions, and saves with an unknown commit result.
mod transactions;

/// Saves after one that had no events, in a transaction whose outcome the library can't observe.
mod eventless;

/// Saves after the events of the last one were delivered and deleted.
mod deleted;

/// Saves inside an `OutboxTransaction`, which reports how it ended.
mod outbox_transaction;

/// Saves of several aggregates together.
mod unit_of_work;

/// Events that are appended without an aggregate.
mod append;

/// Events raised by SeaORM hooks of plain entities.
mod hooks;

/// Aggregates with a version column.
mod version;

/// Locks that keep ordered events in the order of their commits.
mod key_locks;

/// Transactions that the database ends by itself.
mod ended;

/// Saves beside transactions that add children to the root.
mod children;

/// Events on plain saves: `raising`, `on_save` and `append_for`.
mod plain;

/// The attribute `on_save` on a function, and what only entities with it can do.
mod on_save;

/// Scheduled events that are cancelled or moved.
mod schedule;

/// Numbers for the events of an aggregate.
mod numbers;

/// Events of triggers and other languages.
mod from_sql;
