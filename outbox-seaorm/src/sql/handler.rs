//! The statements that run before and after a handler's own statements in its transaction.
//!
//! On PostgreSQL they note and restore settings, which a function or trigger can change unseen. They share their
//! requests with other statements, so they can't be prepared; stored functions keep their plans instead.

use super::names::QuotedNames;
use sea_orm::DbBackend;
use uuid::Uuid;

/// Creates a savepoint at the start of a handler's transaction, whose disappearance shows that the handler has ended
/// the transaction itself.
pub(crate) const CREATE_GUARD: &str = "SAVEPOINT outbox_handler";
pub(crate) const RELEASE_GUARD: &str = "RELEASE SAVEPOINT outbox_handler";
pub(crate) const RETURN_TO_GUARD: &str = "ROLLBACK TO SAVEPOINT outbox_handler";

/// Expressions that PostgreSQL evaluates at the start of a handler's transaction.
///
/// The first saves the settings that decide whether and where later statements write. Their order matters, because
/// setting `session_authorization` resets `role`. The second makes the server check for a disconnected client, where
/// supported. That stops a statement even if no connection can be opened to terminate it.
pub(crate) const POSTGRES_START: &str = "set_config('outbox.settings', CAST(json_build_object(\
    'session_authorization', current_setting('session_authorization'), \
    'role', current_setting('role'), \
    'search_path', current_setting('search_path'), \
    'statement_timeout', current_setting('statement_timeout'), \
    'lock_timeout', current_setting('lock_timeout'), \
    'default_transaction_read_only', current_setting('default_transaction_read_only')) AS text), true), \
    CASE WHEN CAST(current_setting('server_version_num') AS integer) >= 140000 AND version() LIKE '%linux%' \
    THEN set_config('client_connection_check_interval', '1000', true) END";

/// Restores the settings that [`POSTGRES_START`] has saved, and returns no rows. Deferred triggers run first, because
/// they need the handler's settings.
///
/// The server parses and plans it for each call, which takes far longer than running it. With two arrays instead of JSON,
/// that takes almost twice as long.
const POSTGRES_RESTORE: &str = "SET CONSTRAINTS ALL IMMEDIATE; \
    SELECT FROM json_each_text(CAST(NULLIF(current_setting('outbox.settings'), '') AS json)) \
    WHERE CASE WHEN value <> current_setting(key) THEN set_config(key, value, false) IS NULL END";

/// Selects the schema name once for each function in `:names` that is in the schema of `:table`, and that every role
/// may call.
pub(crate) const FIND_FUNCTIONS: &str = "SELECT DISTINCT ON (p.proname) quote_ident(n.nspname)
      FROM pg_class AS c
      JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN pg_proc AS p ON p.pronamespace = n.oid
     WHERE c.oid = to_regclass(:table) AND p.proname IN (:names)
       AND has_schema_privilege('public', n.oid, 'USAGE') AND has_function_privilege('public', p.oid, 'EXECUTE')";

/// Calls the stored function that saves the session's settings before a handler runs, like [`POSTGRES_START`].
pub(crate) const BEGIN_CALL: &str = "{name:outbox_begin_call}()";

/// Runs deferred triggers while the handler's settings still apply, before [`END_CALL`] restores the original settings.
pub(crate) const BEFORE_END_CALL: &str = "SET CONSTRAINTS ALL IMMEDIATE";

/// Calls the stored function that restores the session's settings and marks a handler as done for one row. The function
/// returns false if it hasn't updated the row.
pub(crate) const END_CALL: &str = "{name:outbox_end_call}(:id, :token, :handler, :done)";

/// The MySQL session settings that are restored after a handler. The end of each transaction restores `autocommit`.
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

/// Selects the session's number of COMMITs, including COMMITs in procedures. The number is in the second column.
pub(crate) const MYSQL_COMMITS: &str = "SHOW SESSION STATUS LIKE 'Com_commit'";

/// Makes the session read-only after the current transaction, unless a later transaction specifies READ WRITE.
pub(crate) const MYSQL_FORBID_LATER_WRITES: &str = "SET SESSION TRANSACTION READ ONLY";

pub(crate) const SQLITE_RESTORE: &str = "PRAGMA query_only = OFF";

/// Returns the SQL that undoes a handler's changes of settings. Only PostgreSQL has it, because each call saves the
/// settings there.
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
    database.map_or_default(|name| format!("USE `{}`; ", name.replace('`', "``")))
}

/// The statements for a marker row in the inbox on MySQL. The row persists if and only if the handler has committed its
/// transaction itself.
#[derive(Debug)]
pub(crate) struct Marker {
    pub(crate) insert: String,
    pub(crate) delete: String,
}

impl Marker {
    pub(crate) fn new(names: &QuotedNames) -> Self {
        let inbox = names.fill("{inbox}");
        let id = Uuid::now_v7().simple();
        Self {
            insert: format!(
                "INSERT IGNORE INTO {inbox} (consumer, message_id) VALUES ('outbox.call', X'{id}')"
            ),
            delete: format!("DELETE FROM {inbox} WHERE consumer = 'outbox.call' AND message_id = X'{id}'"),
        }
    }

    /// Returns SQL for another connection, which waits for the transaction to end, deletes the marker, and returns a
    /// row if the marker was committed.
    pub(crate) fn take(&self, database: Option<&str>) -> String {
        format!("{}{}; SELECT 1 FROM DUAL WHERE ROW_COUNT() > 0", mysql_use(database), self.delete)
    }
}
