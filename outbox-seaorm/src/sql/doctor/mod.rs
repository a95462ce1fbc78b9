//! The SQL of `outbox doctor`.

pub(super) mod mysql;
pub(super) mod postgres;
pub(super) mod sqlite;

/// The statements of one backend. `:table` is a quoted table with its schema, `:bare` its name alone, `:schema` the
/// schema.
#[derive(Debug)]
pub(crate) struct Doctor {
    /// Selects the names of tables that end with `outbox_lanes`, so that a forgotten prefix is found.
    pub(crate) outboxes: &'static str,
    /// Selects the indexes of a table: name, columns, and whether it is valid.
    pub(crate) indexes: &'static str,
    /// What the other backends don't have.
    pub(crate) own: Own,
}

/// Statements that only one backend has.
#[derive(Debug)]
pub(crate) enum Own {
    Postgres(Postgres),
    MySql(MySql),
    Sqlite(Sqlite),
}

impl Own {
    pub(crate) fn sessions(&self) -> Option<&Sessions> {
        match self {
            Self::Postgres(Postgres { sessions, .. }) | Self::MySql(MySql { sessions, .. }) => Some(sessions),
            Self::Sqlite(_) => None,
        }
    }
}

/// Statements for the sessions of a server.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Isolation levels with which saves fail or wait more often.
    pub(crate) strict_levels: &'static [&'static str],
    /// Makes READ COMMITTED the default isolation level.
    pub(crate) relax: &'static str,
    /// Selects other transactions that are open for longer than `:seconds`: session, user, state and age.
    pub(crate) transactions: &'static str,
    /// Selects sessions that have been idle for a second in a transaction that may hold rows of `:table` or `:lanes`: session,
    /// user with address, and age.
    pub(crate) idle_with_locks: &'static str,
    /// Ends the session with the number `{}`.
    pub(crate) end_session: &'static str,
}

#[derive(Debug)]
pub(crate) struct Postgres {
    pub(crate) sessions: Sessions,
    /// Selects whether the login sees the transactions of others.
    pub(crate) sees_all: &'static str,
    /// Selects prepared transactions that are older than `:seconds`: name and age.
    pub(crate) prepared: &'static str,
    /// How to end the prepared transaction `{}`.
    pub(crate) end_prepared: &'static str,
    /// Selects replication slots without a reader, and those that hold more than `:bytes` of the write-ahead log.
    pub(crate) slots: &'static str,
    /// Drops the replication slot `{}`.
    pub(crate) drop_slot: &'static str,
    /// Selects the numbers of live and dead row versions of a table, and the time of the last vacuum.
    pub(crate) versions: &'static str,
    /// Vacuums a table; its name follows.
    pub(crate) clean: &'static str,
    /// Selects the size of an index in bytes and rows.
    pub(crate) index_size: &'static str,
    /// A part of `CREATE INDEX` and its replacement, with which the index is created without blocking writers.
    pub(crate) create_online: (&'static str, &'static str),
    /// Rebuilds an index without blocking writers; its name follows.
    pub(crate) rebuild: &'static str,
    /// Drops an index without blocking writers; its name follows.
    pub(crate) drop_online: &'static str,
}

#[derive(Debug)]
pub(crate) struct MySql {
    pub(crate) sessions: Sessions,
    /// How to end a transaction whose session has ended; its number is 0.
    pub(crate) end_orphan: &'static str,
    /// Selects the used and the free bytes of a table.
    pub(crate) free: &'static str,
    /// Returns the free space of a table to the file system; its name follows.
    pub(crate) shrink: &'static str,
}

#[derive(Debug)]
pub(crate) struct Sqlite {
    /// Makes SQLite read its file.
    pub(crate) touch: &'static str,
    /// Selects the journal mode.
    pub(crate) journal_mode: &'static str,
    /// Moves the log into the file, and returns the number of its pages and of those that were moved.
    pub(crate) checkpoint: &'static str,
    /// Empties the log.
    pub(crate) truncate_log: &'static str,
    /// Select the size of a page, the number of pages, and that of free ones.
    pub(crate) pages: [&'static str; 3],
    /// Returns free space to the file system.
    pub(crate) shrink: &'static str,
}
