//! The statements around those of a handler.

use super::names::QuotedNames;
use sea_orm::DbBackend;
use uuid::Uuid;

/// This savepoint disappears if the handler ends the transaction itself.
pub(crate) const CREATE_GUARD: &str = "SAVEPOINT outbox_handler";
pub(crate) const RELEASE_GUARD: &str = "RELEASE SAVEPOINT outbox_handler";
pub(crate) const RETURN_TO_GUARD: &str = "ROLLBACK TO SAVEPOINT outbox_handler";

/// The settings of PostgreSQL that decide whether and where later statements write. The first one resets the second.
macro_rules! settings {
    ($before:literal, $after:literal) => {
        settings!($before, $after, "session_authorization" "role" "search_path" "statement_timeout" "lock_timeout" "default_transaction_read_only")
    };
    ($before:literal, $after:literal, $first:literal $($name:literal)+) => {
        concat!("ARRAY[", $before, $first, $after, $(", ", $before, $name, $after,)+ "]")
    };
}

/// Where it can, the server also looks whether the client has gone. That ends a statement if no further connection is accepted.
const POSTGRES_BEGIN: &str = concat!(
    "SELECT set_config('outbox.settings', CAST(",
    settings!("current_setting('", "')"),
    " AS text), true), CASE WHEN CAST(current_setting('server_version_num') AS integer) >= 140000 AND version() LIKE '%linux%' \
    THEN set_config('client_connection_check_interval', '1000', true) END; SAVEPOINT outbox_handler"
);

/// Deferred triggers run first, because they need the handler's settings. It returns no row, whatever it restores.
const POSTGRES_RESTORE: &str = concat!(
    "SET CONSTRAINTS ALL IMMEDIATE; SELECT FROM unnest(",
    settings!("'", "'"),
    ", CAST(NULLIF(current_setting('outbox.settings'), '') AS text[])) AS saved (name, value) \
    WHERE CASE WHEN value <> current_setting(name) THEN set_config(name, value, false) IS NULL END"
);

/// The same for MySQL. The end of each transaction restores `autocommit`.
const MYSQL_SETTINGS: [&str; 9] = [
    "character_set_client",
    "character_set_results",
    "collation_connection",
    "foreign_key_checks",
    "sql_mode",
    "sql_safe_updates",
    "sql_select_limit",
    "time_zone",
    "unique_checks",
];

pub(crate) const MYSQL_DATABASE: &str = "SELECT DATABASE()";

/// Its second column counts the COMMITs of the session, also those in procedures.
pub(crate) const MYSQL_COMMITS: &str = "SHOW SESSION STATUS LIKE 'Com_commit'";

/// After the current transaction, only one that asks for READ WRITE can store anything.
pub(crate) const MYSQL_FORBID_LATER_WRITES: &str = "SET SESSION TRANSACTION READ ONLY";

pub(crate) const SQLITE_RESTORE: &str = "PRAGMA query_only = OFF";

/// The first statements of the transaction.
pub(crate) fn begin(backend: DbBackend) -> &'static str {
    if backend == DbBackend::Postgres { POSTGRES_BEGIN } else { CREATE_GUARD }
}

/// Undoes settings of the handler, on backends on which each call has saved them.
pub(crate) fn restore(backend: DbBackend) -> Option<&'static str> {
    (backend == DbBackend::Postgres).then_some(POSTGRES_RESTORE)
}

pub(crate) fn mysql_save() -> String {
    format!("SET {}", MYSQL_SETTINGS.map(|name| format!("@outbox_{name} = @@{name}")).join(", "))
}

pub(crate) fn mysql_restore(database: Option<&str>) -> String {
    let settings = MYSQL_SETTINGS.map(|name| format!("{name} = @outbox_{name}")).join(", ");
    format!("SET {settings}; {}SET SESSION TRANSACTION READ WRITE", mysql_use(database))
}

fn mysql_use(database: Option<&str>) -> String {
    database.map(|name| format!("USE `{}`; ", name.replace('`', "``"))).unwrap_or_default()
}

/// A record in the inbox of MySQL that is stored if, and only if, the handler has committed its transaction itself.
#[derive(Debug)]
pub(crate) struct Marker {
    pub(crate) insert: String,
    pub(crate) delete: String,
}

impl Marker {
    pub(crate) fn new(names: &QuotedNames) -> Self {
        let (inbox, id) = (names.fill("{inbox}"), Uuid::now_v7().simple());
        Self {
            insert: format!(
                "INSERT IGNORE INTO {inbox} (consumer, message_id) VALUES ('outbox.call', X'{id}')"
            ),
            delete: format!("DELETE FROM {inbox} WHERE consumer = 'outbox.call' AND message_id = X'{id}'"),
        }
    }

    /// For another connection: waits until the transaction has ended, deletes the marker, and returns a row if it was stored.
    pub(crate) fn take(&self, database: Option<&str>) -> String {
        format!("{}{}; SELECT 1 FROM DUAL WHERE ROW_COUNT() > 0", mysql_use(database), self.delete)
    }
}
