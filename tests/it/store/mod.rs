//! Tables and statements: the store's contract, query plans, costs, migrations.

/// The conformance suite on the SQL stores and in memory.
mod conformance;

/// Random operations give the same results in the SQL stores and in the store in memory.
mod model;

/// Costs of claims, signals and lists, which must not grow with other rows.
mod cost;

/// Statements and locks of replays, skips and retries of many rows.
mod repairs;
mod replays;

/// Query plans of all statements with outdated statistics.
mod plans;

/// Logins that may do only what their task needs.
mod rights;

/// Isolation levels of relays and producers.
mod isolation;

/// The read-only SeaORM entity.
mod entity;

/// Migrations, constraints and indexes.
mod migration;

/// `docs/stored-format.md` compared with the tables.
mod documented;

/// The `INSERT … SELECT` statements of hand-overs and replays compared with the tables.
mod copies;

/// Schemas, prefixes and unusual table names.
mod names;
