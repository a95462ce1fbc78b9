//! The SQL of `outbox doctor`.

pub(super) mod mysql;
pub(super) mod postgres;
pub(super) mod sqlite;

/// The doctor's statements for one backend. `:table` is a quoted table with its schema, `:bare` its name alone,
/// `:schema` the schema.
#[derive(Debug)]
pub(crate) struct Doctor {
    /// Selects the names of tables that end with `outbox_lanes`, to find outboxes with a table prefix that the operator
    /// hasn't specified.
    pub(crate) outboxes: &'static str,
    /// Selects the indexes of a table: name, columns, and whether it is valid.
    pub(crate) indexes: &'static str,
    /// Selects an estimate of the number of rows in the outbox.
    pub(crate) outbox_rows: &'static str,
    /// Creates the optional index of aggregates.
    pub(crate) create_aggregate_index: &'static str,
    /// The statements that are specific to this backend.
    pub(crate) backend: BackendSql,
}

/// Statements that only one backend has.
#[derive(Debug)]
pub(crate) enum BackendSql {
    Postgres(Postgres),
    MySql(MySql),
    Sqlite(Sqlite),
}

impl BackendSql {
    pub(crate) fn sessions(&self) -> Option<&Sessions> {
        match self {
            Self::Postgres(Postgres { sessions, .. }) | Self::MySql(MySql { sessions, .. }) => Some(sessions),
            Self::Sqlite(_) => None,
        }
    }
}

/// Statements that inspect and terminate sessions on PostgreSQL or MySQL.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Isolation levels with which saves fail or wait more often.
    pub(crate) strict_levels: &'static [&'static str],
    /// Makes READ COMMITTED the default isolation level.
    pub(crate) set_read_committed: &'static str,
    /// Selects other transactions that are open for longer than `:seconds`: session, user, state and age.
    pub(crate) transactions: &'static str,
    /// Selects sessions that have been idle for a second in a transaction that may hold row locks in the tables
    /// `:table` or `:lanes`: session, user with address, and age.
    pub(crate) idle_with_locks: &'static str,
    /// Terminates the session whose id replaces `{}`.
    pub(crate) end_session: &'static str,
}

#[derive(Debug)]
pub(crate) struct Postgres {
    pub(crate) sessions: Sessions,
    /// Selects whether this login can see the transactions of other logins.
    pub(crate) sees_all: &'static str,
    /// Selects prepared transactions that are older than `:seconds`: name and age.
    pub(crate) prepared: &'static str,
    /// Instructions for an operator to end a prepared transaction, whose name replaces `{}`.
    pub(crate) end_prepared: &'static str,
    /// Selects replication slots without a reader, and those that hold more than `:bytes` of the write-ahead log.
    pub(crate) slots: &'static str,
    /// Drops the replication slot `{}`.
    pub(crate) drop_slot: &'static str,
    /// Selects the numbers of live and dead row versions of a table, and the time of the last vacuum.
    pub(crate) versions: &'static str,
    /// The command that vacuums a table, to which the table's name is appended.
    pub(crate) vacuum: &'static str,
    /// Selects the size of an index in bytes and rows.
    pub(crate) index_size: &'static str,
    /// A part of `CREATE INDEX` and its replacement, with which the index is created without blocking writers.
    pub(crate) create_online: (&'static str, &'static str),
    /// The command that rebuilds an index without blocking writers, to which the index's name is appended.
    pub(crate) rebuild: &'static str,
    /// The command that drops an index without blocking writers, to which the index's name is appended.
    pub(crate) drop_online: &'static str,
}

#[derive(Debug)]
pub(crate) struct MySql {
    pub(crate) sessions: Sessions,
    /// Instructions for an operator to end an XA transaction that has no session. MySQL lists it with session id 0.
    pub(crate) end_orphan: &'static str,
    /// Selects the used and the free bytes of a table.
    pub(crate) free: &'static str,
    /// The command that returns a table's free space to the file system, to which the table's name is appended.
    pub(crate) shrink: &'static str,
}

#[derive(Debug)]
pub(crate) struct Sqlite {
    /// A statement that makes a connection read the database file, so that it reports the real journal mode.
    pub(crate) touch: &'static str,
    /// Selects the journal mode.
    pub(crate) journal_mode: &'static str,
    /// Checkpoints the write-ahead log, and returns its total and its checkpointed number of pages.
    pub(crate) checkpoint: &'static str,
    /// Truncates the write-ahead log.
    pub(crate) truncate_log: &'static str,
    /// The queries for the page size, the number of pages, and the number of free pages.
    pub(crate) pages: [&'static str; 3],
    /// Returns free space to the file system.
    pub(crate) shrink: &'static str,
}
