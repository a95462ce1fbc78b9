//! The SQL dialect of PostgreSQL.
//!
//! The statistics of an outbox are usually wrong: a table that was analysed while nothing waited makes every index of live rows
//! look empty, so the planner finds a scan of all of `outbox_live` as cheap as a lookup. Statements therefore leave it no choice:
//!
//! * A search has the `ORDER BY` of its index, and runs with [`INDEX_PLANS`], which disables sorting.
//! * Rows of a key are selected by `ordering_key >= k AND ordering_key <= k`. With `=`, the primary key has the same order.
//! * A lookup by id tests `status` instead of `finished_at`, so that no partial index applies.
//!
//! Predicates of partial indexes are literals: with bound values, a generic plan can't use the index.
//! `statement_timestamp()` is the clock, because `now()` is the start of the transaction.

use super::{Dialect, probe::ServerProbeSql};
use sea_orm::DbBackend;
use std::time::Duration;

/// Planner settings that allow only index scans in the requested order, and joins by lookup. A plan that needs a disabled step
/// looks so costly that the server would compile it, so JIT is off too.
pub(super) const INDEX_PLANS: &str = "set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), \
    set_config('enable_sort', 'off', true), set_config('enable_hashjoin', 'off', true), \
    set_config('enable_mergejoin', 'off', true), set_config('jit', 'off', true)";

/// Returns a text that runs a query with [`INDEX_PLANS`], and affects one row more than the query finds.
///
/// Statements in one text share an implicit transaction, but they take no bound values, and return only their total number of
/// rows. With SERIALIZABLE as the default, the query's predicate locks would make the application's saves fail.
pub(crate) fn count_in_one_request(query: &str) -> String {
    format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT {INDEX_PLANS}; {query}")
}

/// Expands to the query for the first `:each` unfinished rows of each ordering key that no dead letter blocks.
macro_rules! runs {
    () => {
        "SELECT r.k, o.id
          FROM {key_list}
         CROSS JOIN LATERAL (
            SELECT id FROM {outbox}
             WHERE finished_at IS NULL AND ordering_key >= r.k AND ordering_key <= r.k AND replay = 0
             ORDER BY ordering_key, id LIMIT :each) AS o
         WHERE {blocking_dead_letter r.k} IS NULL"
    };
}

#[allow(clippy::unnecessary_wraps)] // SQLite has none.
fn settings(idle: Duration, locks: super::LockTimeout) -> Option<String> {
    let idle = idle.as_millis().min(i32::MAX.unsigned_abs().into());
    let wait = if locks == super::LockTimeout::None { "" } else { "; SET LOCAL lock_timeout = 1000" };
    Some(format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = {idle}{wait}"
    ))
}

pub(super) const DIALECT: Dialect = Dialect {
    backend: DbBackend::Postgres,
    insert_row: "(:message_id, :event_type, :event_version, :aggregate_type, :aggregate_id, :aggregate_version, \
        :ordering_key, :ordered, CAST(:payload AS json), :payload_bytes, CAST(:headers AS json), :correlation_id, :causation_id, :occurred_at:times)",
    only_in_transaction: None,
    insert_once: "ON CONFLICT (message_id, replay) DO NOTHING",
    max_statement_bytes: None,
    // The row is locked even if it isn't changed. Above READ COMMITTED, each change would fail the writers that wait.
    lock_keys: "INSERT INTO {keys} AS k (ordering_key) VALUES :keys
        ON CONFLICT (ordering_key) DO UPDATE SET locked_at = statement_timestamp()
        WHERE k.locked_at < statement_timestamp() - interval '12 hours'",
    ignore_snapshot: "",
    try_locks: None,
    claim: Some(
        "WITH route AS (
            SELECT r.event_type, r.event_version
              FROM {route_list}
             CROSS JOIN LATERAL (
                SELECT turn_at FROM {outbox}
                 WHERE finished_at IS NULL AND event_type = r.event_type AND event_version = r.event_version
                   AND ordered = 0 AND turn_at >= :since AND turn_at <= :now AND lease_token IS NULL AND crashes = 0
                 ORDER BY turn_at, id
                 LIMIT 1) AS head
             ORDER BY head.turn_at, r.n),
        due AS (
            SELECT o.id, o.payload_bytes, o.turn_at
              FROM route
             CROSS JOIN LATERAL (
                SELECT id, payload_bytes, turn_at FROM {outbox}
                 WHERE finished_at IS NULL AND event_type = route.event_type AND event_version = route.event_version
                   AND ordered = 0 AND turn_at >= :since AND turn_at <= :now AND lease_token IS NULL AND crashes = 0
                 ORDER BY turn_at, id
                 LIMIT :event_limit
                   FOR UPDATE SKIP LOCKED) AS o
             LIMIT :limit),
        fitting AS (
            SELECT id FROM (
                SELECT id, SUM(payload_bytes) OVER (ORDER BY turn_at, id) - payload_bytes AS bytes_before FROM due) AS sized
             WHERE bytes_before < :max_bytes)
        UPDATE {outbox}
           SET status = 'claimed', attempts = attempts + 1, claims = claims + 1, claimed_by = :claimed_by,
               lease_token = :token, lease_expires_at = :lease_ends
         WHERE id = ANY(ARRAY(SELECT id FROM fitting))
        RETURNING {claimed}",
    ),
    // The released function doesn't disable sorting. Its arguments are evaluated before it plans its statements, so one of them
    // changes that setting until the statement has committed. Unless `:is_checked` holds, it gets no event types to claim.
    claim_function: Some(
        "SELECT claimed.*, is_checked FROM (SELECT :is_checked AS is_checked OFFSET 0) AS server LEFT JOIN LATERAL {index:outbox_claim}(
            CASE WHEN set_config('enable_sort', 'off', true) IS NOT NULL AND is_checked THEN CAST(:routes AS json) ELSE '[]' END,
            :since, :now, :recent, :window,
            CAST(LEAST(:limit, 1000000) AS integer), CAST(LEAST(:event_limit, 1000000) AS integer), :max_bytes, :run,
            :claimed_by, :token, :lease_ends) AS claimed ON TRUE",
    ),
    queue: Some(
        "WITH queue AS (
            SELECT o.*
              FROM {route_list}
             CROSS JOIN LATERAL (
                SELECT id, ordering_key, turn_at, replay > 0 AS is_replay FROM {outbox}
                 WHERE finished_at IS NULL AND event_type = r.event_type AND event_version = r.event_version
                   AND ordered = 1 AND turn_at >= :since AND turn_at <= :now
                   AND (lease_token IS NULL OR lease_expires_at <= :now)
                 ORDER BY turn_at, id
                 LIMIT :window) AS o
             ORDER BY o.turn_at, o.id
             LIMIT :window),
        heads AS (
            SELECT k, (
                SELECT CASE WHEN lease_token IS NULL THEN id WHEN lease_expires_at > :recent THEN 0 ELSE -id END
                  FROM {outbox}
                 WHERE finished_at IS NULL AND replay = 0 AND ordering_key >= k AND ordering_key <= k
                 ORDER BY ordering_key, id LIMIT 1) AS id
              FROM (SELECT DISTINCT ordering_key AS k FROM queue) AS keys)
        SELECT id, ordering_key, turn_at, is_replay, FALSE AS is_head FROM queue
         UNION ALL
        SELECT id, k, NULL, NULL, TRUE FROM heads",
    ),
    walk_keys: "WITH RECURSIVE walk (k, n) AS (
            (SELECT ordering_key, 1 FROM {outbox}
              WHERE finished_at IS NULL AND ordering_key > :after
              ORDER BY ordering_key LIMIT 1)
            UNION ALL
            SELECT next.ordering_key, walk.n + 1
              FROM walk
             CROSS JOIN LATERAL (
                SELECT ordering_key FROM {outbox}
                 WHERE finished_at IS NULL AND ordering_key > walk.k
                 ORDER BY ordering_key LIMIT 1) AS next
             WHERE walk.n < :limit)
        SELECT k FROM walk",
    heads: "SELECT r.k, h.id, h.event_type, h.event_version,
            h.lease_token IS NULL AND h.available_at > :now AS backoff, h.available_at, h.created_at,
            h.lease_token IS NULL AND h.turn_at <= :now AS is_ready, h.turn_at
          FROM {key_list}
         CROSS JOIN LATERAL (
            SELECT id, event_type, event_version, lease_token, available_at, created_at, turn_at
              FROM {outbox}
             WHERE finished_at IS NULL AND ordering_key >= r.k AND ordering_key <= r.k AND replay = 0
             ORDER BY ordering_key, id LIMIT 1) AS h
         WHERE {blocking_dead_letter r.k} IS NULL
         ORDER BY r.n",
    runs: runs!(),
    followers: "SELECT r.id, (
            SELECT COUNT(*) FROM (
                SELECT FROM {outbox}
                 WHERE finished_at IS NULL AND ordering_key >= r.k AND ordering_key <= r.k AND replay = 0 AND id > r.id
                 ORDER BY ordering_key, id LIMIT :most) AS followers) AS n
          FROM {row_list}",
    lock_runs: Some(concat!(
        "WITH wanted AS MATERIALIZED (
            SELECT ARRAY(SELECT run.id FROM (",
        runs!(),
        ") AS run) || CAST(string_to_array(:others, ',') AS bigint[]) AS ids)
        SELECT :columns, (SELECT cardinality(ids) FROM wanted) AS wanted FROM {outbox}
         WHERE id = ANY(CAST((SELECT ids FROM wanted) AS bigint[]))
         ORDER BY id FOR UPDATE SKIP LOCKED"
    )),
    // The ids are there twice, because without statistics a join with the JSON alone reads the whole table.
    mark_failed: "UPDATE {outbox} AS o
           SET status = m.status, attempts = GREATEST(o.attempts - m.given_back, 0),
               available_at = CASE WHEN m.status = 'pending'
                   THEN :now + make_interval(secs => m.delay) ELSE o.available_at END,
               turn_at = CASE WHEN m.status = 'pending'
                   THEN :now + make_interval(secs => m.delay) ELSE o.turn_at END,
               finished_at = CASE WHEN m.status = 'dead' THEN :now END,
               claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL, crashes = 0,
               handler_progress = CASE WHEN m.progress IS NULL THEN o.handler_progress
                   ELSE CAST(CAST(m.progress AS jsonb) || COALESCE(CAST(o.handler_progress AS jsonb), '{}') AS json) END,
               error_class = COALESCE(m.class, o.error_class),
               last_error = COALESCE(m.error, o.last_error),
               failing_since = CASE WHEN m.failing = 1 THEN COALESCE(o.failing_since, :now) ELSE o.failing_since END
          FROM json_to_recordset(CAST(:marks AS json))
            AS m (id bigint, status text, given_back integer, delay double precision, progress text, class text, error text, failing integer)
         WHERE o.id = m.id AND o.id = ANY(CAST(string_to_array(:ids, ',') AS bigint[])) AND o.lease_token = :token",
    // It is planned for each call, so it has few casts, and its ids are one array literal.
    finish_handler: "UPDATE {outbox}
           SET handler_progress = CAST(COALESCE(CAST(handler_progress AS jsonb), '{}') || :done AS json)
         WHERE id = ANY(:id_array) AND lease_token = :token AND handler_progress -> :handler IS NULL",
    own_progress: "SELECT CAST(handler_progress AS text) AS handler_progress FROM {outbox} WHERE id {ids} AND lease_token = :token",
    record: "INSERT INTO {inbox} (consumer, message_id) VALUES :rows
        ON CONFLICT (consumer, message_id) DO NOTHING
        RETURNING message_id",
    purge_inbox: "WITH old AS (
            SELECT consumer, message_id FROM {inbox}
             WHERE consumed_at < :now - make_interval(secs => :older_than)
             ORDER BY consumed_at
             LIMIT :limit
               FOR UPDATE SKIP LOCKED)
        DELETE FROM {inbox} AS i USING old WHERE i.consumer = old.consumer AND i.message_id = old.message_id",
    // A notification is a commit, which needn't wait for the disk.
    notify: Some("SELECT set_config('synchronous_commit', 'off', true), pg_notify(:channel, :payload)"),
    index_plans: Some(INDEX_PLANS),
    settings,
    restore_settings: None,
    probe: Some(ServerProbeSql {
        read_only: "SELECT 1 WHERE current_setting('transaction_read_only') = 'on'",
        sessions: r#"SELECT NULLIF(state, 'disabled') AS "Command", query AS "Info",
                CAST(EXTRACT(EPOCH FROM statement_timestamp() - query_start) AS bigint) AS "Time"
              FROM pg_stat_activity
             WHERE usename = session_user AND datname = current_database() AND (state IS NOT NULL OR pid = pg_backend_pid())"#,
        running: &["active"],
    }),
    limits: Some(super::limits::POSTGRES),
    isolation: Some("SHOW transaction_isolation"),
    walk_events: "WITH RECURSIVE walk (event_type, event_version, n) AS (
            (SELECT event_type, event_version, 1 FROM {outbox}
              WHERE finished_at IS NULL AND (event_type, event_version) > (:event_type, :event_version)
              ORDER BY event_type, event_version LIMIT 1)
            UNION ALL
            SELECT next.event_type, next.event_version, walk.n + 1
              FROM walk
             CROSS JOIN LATERAL (
                SELECT event_type, event_version FROM {outbox}
                 WHERE finished_at IS NULL AND (event_type, event_version) > (walk.event_type, walk.event_version)
                 ORDER BY event_type, event_version LIMIT 1) AS next
             WHERE walk.n < :limit)
        SELECT event_type, event_version FROM walk",
    doctor: super::doctor::postgres::DOCTOR,
    isolation_column: 0,
    now: "statement_timestamp()",
    returning: Some(" RETURNING {claimed}"),
    later: ":now + make_interval(secs => :span)",
    earlier: ":now - make_interval(secs => :span)",
    fragments: &[
        ("ids", "= ANY(CAST(string_to_array(:ids, ',') AS bigint[]))"),
        // The commit of the statement's transaction waits for the disk. A stricter setting stays.
        ("durably", " RETURNING CASE WHEN current_setting('synchronous_commit') = 'off' THEN set_config('synchronous_commit', 'on', true) END"),
        ("lock", " FOR UPDATE"),
        ("skip_locked", " FOR UPDATE SKIP LOCKED"),
        ("and_lock_row", ""),
        ("and_lock_key", ""),
        ("lock_scanned", "{skip_locked}"),
        ("and_wait_briefly", " AND (SELECT set_config('lock_timeout', '1s', true)) IS NOT NULL"),
        ("by_id", ""),
        ("with_ids", "@ WHERE id {ids}"),
        ("with_ids_of_query", "@ WHERE id = ANY(ARRAY(:query))"),
        ("with_keys", "@ WHERE ordering_key IN (:keys)"),
        ("delete", "DELETE"),
        ("and_same_length", ""),
        ("is_value", "@ = :v"),
        ("latest", ""),
        ("share", " FOR KEY SHARE"),
        ("event_of", "substr(@, strpos(@, ':') + 1)"),
        ("tenant_mark", "CASE WHEN strpos(@, {tenant_tag_start}) > 0 THEN substr(@, strpos(@, {tenant_tag_start})) END"),
        // `->>` fails if any header of the row has a NUL, so that is replaced.
        ("has_header", "COALESCE(CAST(replace(CAST(@ AS text), {json_nul}) AS json) ->> CAST(:name AS text) = replace(:value, {json_nul}), FALSE)"),
        // It edits the text, because `jsonb` rejects a header with a NUL. Of two equal names, readers take the last.
        ("headers_with_due", r#"CASE WHEN {is_scheduled @} AND json_typeof(@headers) = 'object'
            THEN CAST(left(rtrim(CAST(@headers AS text), E' \t\r\n'), -1)
                || CASE WHEN strpos(CAST(@headers AS text), '"') > 0 THEN ',' ELSE '' END || '"outbox-due":"'
                || CAST(floor(EXTRACT(EPOCH FROM @available_at) * 1000) AS bigint) || '"' || chr(125) AS json)
            ELSE @headers END"#),
        ("catch_up_headers", r#"CASE WHEN strpos(lower(CAST(@headers AS text)), '"traceparent"') > 0 AND json_typeof(@headers) = 'object'
            THEN CAST(left(rtrim(CAST({headers_with_due @} AS text), E' \t\r\n'), -1) || ',"outbox-catch-up":"true"' || chr(125) AS json)
            ELSE {headers_with_due @} END"#),
        ("contains", "strpos(@, :v) > 0"),
        ("json_nul", "chr(92) || 'u0000', chr(92) || 'u0001'"),
        ("until_colon", "substr(@, 1, strpos(@, {handler_end}))"),
        ("queue_name", "CAST(:queue AS text) || @"),
        ("queue_key", "CAST(:queue_key AS text) || @"),
        ("unless_stored", "ON CONFLICT DO NOTHING"),
        ("and_all_leased", " AND :rows = (SELECT COUNT(*) FROM (
            SELECT id FROM {outbox} WHERE id {ids} AND lease_token = :token{and_without_history}{and_wait_briefly} ORDER BY id FOR UPDATE) AS leased)"),
        ("text", "CAST(@ AS text)"),
        ("json", "CAST(@ AS json)"),
        ("bigint", "CAST(@ AS bigint)"),
        ("unresolved", "@.finished_at IS NOT NULL AND @.error_class IS NOT NULL AND @.resolved_at IS NULL"),
        ("failing", "@.finished_at IS NULL AND @.failing_since IS NOT NULL"),
        ("by_failing_index", " ORDER BY @.failing_since"),
        ("relays_version", "(SELECT {text value} FROM {control} WHERE kind = {kind version} AND name = 'relays')"),
        ("proceed", "SELECT p.value FROM json_array_elements_text(CAST(:proceed AS json)) AS p (value)"),
        ("on_conflict", "ON CONFLICT (@) DO UPDATE SET"),
        ("new", "excluded.@"),
        ("same_key", "ordering_key >= @ AND ordering_key <= @"),
        ("live_index", ""),
        ("and_head_is_due", " AND turn_at <= :now"),
        ("is_of_route", "event_type = r.event_type"),
        ("may_wait", "@ = ANY(ARRAY({waiting_names}))"),
        ("live_order", ""),
        ("live_key_index", ""),
        ("unresolved_index", ""),
        ("by_message", ""),
        ("deliveries_by_message", ""),
        // OFFSET keeps this a lookup for each event. A plain join can begin with a scan of all deliveries.
        ("join_deliveries_of", "JOIN LATERAL (SELECT * FROM {deliveries} WHERE message_id = @.message_id OFFSET 0)"),
        (
            "claimed",
            "id, message_id, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, \
            CAST(payload AS text) AS payload, CAST({headers_with_due} AS text) AS headers, correlation_id, causation_id, occurred_at, \
            attempts, claims, crashes, turn_at, CAST(handler_progress AS text) AS handler_progress, replay, \
            CAST(EXTRACT(EPOCH FROM give_up_at - :now) AS double precision) AS time_left, {relays_version} AS relays_version",
        ),
        ("route_list", "json_to_recordset(CAST(:routes AS json)) AS r (n integer, event_type text, event_version integer)"),
        ("key_list", "json_to_recordset(CAST(:keys AS json)) AS r (n integer, k text)"),
        (
            "failure_list",
            "json_to_recordset(CAST(:failed AS json)) AS f (id bigint, handler text, class text, error text, fingerprint bigint)",
        ),
        (
            "replayed_rows",
            "json_to_recordset(CAST(:rows AS json)) AS r (n integer, id bigint, replay smallint, progress text, reason text) \
            CROSS JOIN LATERAL (SELECT * FROM {outbox} WHERE id = r.id OFFSET 0) AS o",
        ),
        ("row_list", "json_to_recordset(CAST(:rows AS json)) AS r (k text, id bigint)"),
    ],
};
