//! The SQL dialect of MySQL and MariaDB.
//!
//! There is no `UPDATE … RETURNING`, and no `LIMIT` in subqueries, so a claim takes several statements. sqlx counts the
//! rows that an UPDATE matched, not those that it changed.
//!
//! **No locking statement of a relay or an operator may meet a row of an open save,** not even with `SKIP LOCKED`. The
//! server records a lock for a new index entry only when such a statement meets it. If the page is later split at that entry, a
//! REPEATABLE READ transaction also gets the gap before it, and unrelated saves wait. So rows are found without locks, and
//! locked by their primary key: `and_lock_row` and `with_ids`.
//!
//! The collation ignores spaces at the end of a text, so comparisons of keys include their lengths.

use super::{Dialect, LockTimeout, probe::ServerProbeSql};
use sea_orm::{DbBackend, Statement};
use std::time::Duration;

/// Returns the SQL that saves the session's timeouts, and sets new ones for a transaction. The isolation level is set
/// separately, before the transaction.
#[allow(clippy::unnecessary_wraps)] // SQLite has none.
fn settings(idle: Duration, locks: LockTimeout) -> Option<String> {
    // The maximum that a server on Windows accepts.
    let idle = idle.as_secs().min(2_147_483);
    let wait = match locks {
        LockTimeout::None => "",
        LockTimeout::Rows => ", innodb_lock_wait_timeout = 1",
        LockTimeout::RowsAndTables => ", innodb_lock_wait_timeout = 1, lock_wait_timeout = 1",
    };
    Some(format!(
        "SET @outbox_idle = @@wait_timeout, @outbox_lock = @@innodb_lock_wait_timeout, @outbox_table_lock = @@lock_wait_timeout, \
         @outbox_autocommit = @@autocommit, wait_timeout = {idle}{wait}"
    ))
}

/// Sets a variable of MySQL and MariaDB for one SELECT, without a further round trip. Other backends get the query unchanged.
pub(crate) fn with_variable(query: Statement, assignment: &str) -> Statement {
    let Some(rest) = query.sql.strip_prefix("SELECT").filter(|_| query.db_backend == DbBackend::MySql) else {
        return query;
    };
    // MySQL reads only one comment with hints.
    let rest = rest.strip_prefix(" /*+").map_or_else(|| format!(" */{rest}"), str::to_owned);
    let sql = format!("/*M! SET STATEMENT {assignment} FOR */ SELECT /*+ SET_VAR({assignment}){rest}");
    Statement { sql, ..query }
}

pub(super) const DIALECT: Dialect = Dialect {
    backend: DbBackend::MySql,
    insert_row: "(:message_id, :event_type, :event_version, :aggregate_type, :aggregate_id, :aggregate_version, \
        :ordering_key, :ordered:guard, :payload, :payload_bytes, :headers, :correlation_id, :causation_id, :occurred_at:times)",
    // Outside a transaction, the row violates the constraint `outbox_ordered`. MySQL lacks the variable.
    only_in_transaction: Some(" = @@in_transaction"),
    // The caller handles the error of a duplicate: a failed statement doesn't abort the transaction.
    insert_once: "",
    max_statement_bytes: Some("SELECT CAST(@@max_allowed_packet AS SIGNED)"),
    lock_keys: "INSERT INTO {keys} (ordering_key) VALUES :keys
        ON DUPLICATE KEY UPDATE locked_at = UTC_TIMESTAMP(6)",
    ignore_snapshot: "/*M!100618 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ ",
    // SKIP LOCKED would lock the gap behind the row. With `innodb_rollback_on_timeout`, a failure would end the transaction.
    try_locks: Some([
        " AND NOT @@innodb_rollback_on_timeout FOR UPDATE NOWAIT",
        " AND NOT @@innodb_rollback_on_timeout /*M! LOCK IN SHARE MODE */ /*!80001 FOR SHARE */ NOWAIT",
    ]),
    claim: None,
    claim_function: None,
    queue: None,
    walk_keys: "SELECT page.ordering_key AS k
          FROM (SELECT ordering_key FROM {outbox}
                 WHERE finished_at IS NULL AND ordering_key > :after
                 ORDER BY ordering_key, id
                 LIMIT :limit) AS page
         GROUP BY page.ordering_key, LENGTH(page.ordering_key)
         ORDER BY page.ordering_key",
    heads: super::without_lateral::HEADS,
    runs: super::without_lateral::RUNS,
    followers: super::without_lateral::FOLLOWERS,
    lock_runs: None,
    // MySQL assigns from left to right, so expressions use `m.status`, not the new `o.status`.
    mark_failed: "UPDATE JSON_TABLE(:marks, '$[*]' COLUMNS (
                   id BIGINT PATH '$.id', status VARCHAR(10) PATH '$.status', given_back INT PATH '$.given_back', delay DOUBLE PATH '$.delay',
                   progress LONGTEXT CHARACTER SET utf8mb4 PATH '$.progress', class VARCHAR(32) PATH '$.class',
                   error VARCHAR(2000) CHARACTER SET utf8mb4 PATH '$.error', failing INT PATH '$.failing')) AS m
      STRAIGHT_JOIN {outbox} AS o{by_id} ON m.id = o.id
           SET o.available_at = CASE WHEN m.status = 'pending'
                   THEN :now + INTERVAL CAST(m.delay * 1000000 AS SIGNED) MICROSECOND ELSE o.available_at END,
               o.turn_at = CASE WHEN m.status = 'pending'
                   THEN :now + INTERVAL CAST(m.delay * 1000000 AS SIGNED) MICROSECOND ELSE o.turn_at END,
               o.finished_at = CASE WHEN m.status = 'dead' THEN :now END,
               o.status = m.status, o.attempts = GREATEST(o.attempts - m.given_back, 0),
               o.claimed_by = NULL, o.lease_token = NULL, o.lease_expires_at = NULL, o.crashes = 0,
               o.handler_progress = CASE WHEN m.progress IS NULL THEN o.handler_progress
                   ELSE JSON_MERGE_PATCH(m.progress, COALESCE(o.handler_progress, '{}')) END,
               o.error_class = COALESCE(m.class, o.error_class),
               o.last_error = COALESCE(m.error, o.last_error),
               o.failing_since = CASE WHEN m.failing = 1 THEN COALESCE(o.failing_since, :now) ELSE o.failing_since END
         WHERE o.lease_token = :token",
    finish_handler: "UPDATE {outbox}{by_id}
           SET handler_progress = JSON_MERGE_PATCH(COALESCE(handler_progress, '{}'), CONVERT(:done USING utf8mb4))
         WHERE id {ids} AND lease_token = :token
           AND JSON_EXTRACT(COALESCE(handler_progress, '{}'), CONCAT('$.\"', CONVERT(:handler USING utf8mb4), '\"')) IS NULL",
    own_progress: "SELECT handler_progress FROM {outbox} WHERE id {ids} AND lease_token = :token",
    record: "INSERT INTO {inbox} (consumer, message_id) VALUES :rows",
    // A plain DELETE would wait for the first new record after the old ones.
    purge_inbox: "DELETE {inbox} FROM (
            SELECT consumer AS old_consumer, message_id AS old_id FROM {inbox}
             WHERE consumed_at < :now - INTERVAL :older_than MICROSECOND
             ORDER BY consumed_at
             LIMIT :limit
               FOR UPDATE SKIP LOCKED) AS old
          STRAIGHT_JOIN {inbox}{by_id} ON consumer = old_consumer AND message_id = old_id",
    notify: None,
    index_plans: None,
    settings,
    restore_settings: Some("SET wait_timeout = @outbox_idle, innodb_lock_wait_timeout = @outbox_lock, \
        lock_wait_timeout = @outbox_table_lock, autocommit = @outbox_autocommit"),
    probe: Some(ServerProbeSql {
        read_only: "SHOW VARIABLES WHERE Variable_name IN ('read_only', 'innodb_read_only') AND Value <> 'OFF'",
        sessions: "SHOW FULL PROCESSLIST",
        running: &["Execute", "Prepare", "Query"],
    }),
    limits: Some(super::limits::MYSQL),
    isolation: Some("SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')"),
    walk_events: "SELECT page.event_type, page.event_version
          FROM (SELECT event_type, event_version FROM {outbox}
                 WHERE finished_at IS NULL
                   AND (event_type > :event_type OR (event_type = :event_type AND event_version > :event_version))
                 ORDER BY event_type, event_version
                 LIMIT :limit) AS page
         GROUP BY page.event_type, page.event_version
         ORDER BY page.event_type, page.event_version",
    doctor: super::doctor::mysql::DOCTOR,
    isolation_column: 1,
    now: "UTC_TIMESTAMP(6)",
    returning: None,
    later: ":now + INTERVAL :span MICROSECOND",
    earlier: ":now - INTERVAL :span MICROSECOND",
    fragments: &[
        ("ids", "IN (:ids)"),
        ("durably", ""),
        ("lock", " FOR UPDATE"),
        ("skip_locked", " FOR UPDATE SKIP LOCKED"),
        // Ends the conditions of a scan that takes no locks itself. Locks each row that they select, unless another
        // transaction has locked it or has changed its state since the scan began. RAND turns off MariaDB's subquery cache.
        (
            "and_lock_row",
            " AND (SELECT 1 FROM {outbox} AS latest FORCE INDEX (PRIMARY) \
                WHERE latest.id = @.id AND latest.status = @.status AND latest.claims = @.claims \
                  AND latest.crashes = @.crashes AND latest.turn_at = @.turn_at AND latest.available_at = @.available_at \
                  AND latest.lease_expires_at <=> @.lease_expires_at AND latest.error_class <=> @.error_class \
                  AND latest.resolved_at <=> @.resolved_at AND RAND() < 2 FOR UPDATE SKIP LOCKED) IS NOT NULL",
        ),
        (
            "and_lock_key",
            " AND (SELECT 1 FROM {keys} AS latest FORCE INDEX (PRIMARY) \
                WHERE latest.ordering_key = {keys}.ordering_key AND latest.locked_at = {keys}.locked_at \
                  AND RAND() < 2 FOR UPDATE SKIP LOCKED) IS NOT NULL",
        ),
        // Ends the same scans. Other databases take the locks here.
        ("lock_scanned", ""),
        // Reads what is committed now, not what the transaction saw first.
        ("latest", " LOCK IN SHARE MODE"),
        ("share", " LOCK IN SHARE MODE"),
        ("event_of", "substr(@, instr(@, ':') + 1)"),
        ("tenant_mark", "CASE WHEN instr(@, {tenant_tag_start}) > 0 THEN substr(@, instr(@, {tenant_tag_start})) END"),
        ("has_header", "CASE WHEN JSON_VALID(@) THEN JSON_CONTAINS(@, :object) ELSE 0 END = 1"),
        ("headers_with_due", r#"CASE WHEN {is_scheduled @} AND JSON_VALID(@headers)
            THEN JSON_SET(@headers, '$."outbox-due"', CAST(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', @available_at) DIV 1000 AS CHAR))
            ELSE @headers END"#),
        ("catch_up_headers", r#"CASE WHEN instr(lower(@headers), '"traceparent"') > 0 AND JSON_VALID(@headers)
            THEN JSON_SET({headers_with_due @}, '$."outbox-catch-up"', 'true') ELSE {headers_with_due @} END"#),
        ("contains", "instr(@, :v) > 0"),
        ("until_colon", "substr(@, 1, instr(@, {handler_end}))"),
        ("queue_name", "CONCAT(:queue, @)"),
        ("queue_key", "CONCAT(:queue_key, @)"),
        ("unless_stored", "ON DUPLICATE KEY UPDATE {deliveries}.attempts = {deliveries}.attempts"),
        ("text", "@"),
        ("json", "@"),
        ("bigint", "CAST(@ AS SIGNED)"),
        ("unresolved", "@.problem = 1"),
        ("failing", "@.problem = 2"),
        ("by_failing_index", ""),
        ("relays_version", "(SELECT {text value} FROM {control} WHERE kind = {kind version} AND name = 'relays')"),
        (
            "proceed",
            "SELECT p.value FROM JSON_TABLE(:proceed, '$[*]' COLUMNS (value VARCHAR(200) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin PATH '$')) AS p",
        ),
        ("on_conflict", "ON DUPLICATE KEY UPDATE"),
        ("new", "VALUES(@)"),
        // With RAND, MariaDB doesn't reuse the result of a subquery for a key that it considers equal.
        ("same_key", "ordering_key = @ AND LENGTH(ordering_key) = LENGTH(@) AND RAND() < 2"),
        ("and_same_length", " AND LENGTH(ordering_key) = LENGTH(@) AND RAND() < 2"),
        ("is_value", "@ = :v AND LENGTH(@) = LENGTH(:v)"),
        // The transaction sets the lock timeout.
        ("and_wait_briefly", ""),
        // For many rows of a small table, the optimizer would scan it, and wait for each row that is locked. The hint
        // prevents that in an UPDATE. Other statements need a join that begins with the list.
        ("by_id", " FORCE INDEX (PRIMARY)"),
        (
            "with_ids",
            // MySQL rejects FOR UPDATE if JSON_TABLE isn't in a subquery.
            "(SELECT wanted FROM JSON_TABLE(JSON_ARRAY(:ids), '$[*]' COLUMNS (wanted BIGINT PATH '$')) AS ids) AS list \
            STRAIGHT_JOIN @ FORCE INDEX (PRIMARY) WHERE id = wanted",
        ),
        ("with_ids_of_query", "(:query) AS list STRAIGHT_JOIN @ FORCE INDEX (PRIMARY) WHERE id = wanted"),
        (
            "with_keys",
            "JSON_TABLE(JSON_ARRAY(:keys), '$[*]' COLUMNS ( \
                wanted VARCHAR(400) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin PATH '$')) AS list \
            STRAIGHT_JOIN @ FORCE INDEX (PRIMARY) WHERE ordering_key = wanted",
        ),
        ("delete", "DELETE @"),
        // With old statistics, the optimizer would scan the whole table.
        ("live_index", "FORCE INDEX ({name:outbox_live})"),
        // A correlated subquery can't use a range of the index. With this condition, it would read all rows that are due later.
        ("and_head_is_due", ""),
        ("is_of_route", "event_type = r.event_type"),
        // For the same reason, `waiting_names` would read all unfinished rows. So only the first and the last name are looked up.
        (
            "may_wait",
            "@ BETWEEN (SELECT MIN(event_type) FROM {outbox} {live_index} WHERE finished_at IS NULL) \
                AND (SELECT MAX(event_type) FROM {outbox} {live_index} WHERE finished_at IS NULL)",
        ),
        ("live_order", ""),
        ("live_key_index", "FORCE INDEX ({name:outbox_live_key})"),
        ("unresolved_index", ""),
        // With the statistics of an empty table, MySQL estimates that all rows have the same message id. These hints follow
        // SELECT. Unlike FORCE INDEX, they don't fail if the index has another name, which relays accept.
        ("by_message", " /*+ INDEX(@ {name:outbox_message_id}) */"),
        ("deliveries_by_message", " /*+ INDEX(@ {name:outbox_deliveries_message_id}) */"),
        // Reads the left table first. Otherwise MySQL begins with a scan of a table that it believes to be empty.
        ("join_deliveries_of", "STRAIGHT_JOIN {deliveries}"),
        (
            "claimed",
            "id, message_id, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, \
            payload, {headers_with_due} AS headers, correlation_id, causation_id, occurred_at, attempts, claims, crashes, turn_at, \
            handler_progress, replay, \
            TIMESTAMPDIFF(MICROSECOND, :now, give_up_at) / 1000000e0 AS time_left, {relays_version} AS relays_version",
        ),
        (
            "route_list",
            "JSON_TABLE(:routes, '$[*]' COLUMNS (n INT PATH '$.n', \
                event_type VARCHAR(402) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin PATH '$.event_type', \
                event_version INT PATH '$.event_version')) AS r",
        ),
        (
            "key_list",
            "JSON_TABLE(:keys, '$[*]' COLUMNS (n INT PATH '$.n', \
                k VARCHAR(418) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin PATH '$.k')) AS r",
        ),
        (
            "failure_list",
            "JSON_TABLE(:failed, '$[*]' COLUMNS (id BIGINT PATH '$.id', \
                handler VARCHAR(200) CHARACTER SET utf8mb4 PATH '$.handler', class VARCHAR(32) PATH '$.class', \
                error VARCHAR(2000) CHARACTER SET utf8mb4 PATH '$.error', fingerprint BIGINT PATH '$.fingerprint')) AS f",
        ),
        (
            "replayed_rows",
            "JSON_TABLE(:rows, '$[*]' COLUMNS (n INT PATH '$.n', id BIGINT PATH '$.id', replay INT PATH '$.replay', \
                progress LONGTEXT CHARACTER SET utf8mb4 PATH '$.progress', reason TEXT CHARACTER SET utf8mb4 PATH '$.reason')) AS r \
            STRAIGHT_JOIN {outbox} AS o{by_id} ON o.id = r.id",
        ),
        (
            "row_list",
            "JSON_TABLE(:rows, '$[*]' COLUMNS (id BIGINT PATH '$.id', \
                k VARCHAR(418) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin PATH '$.k')) AS r",
        ),
    ],
};
