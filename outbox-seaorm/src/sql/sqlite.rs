//! The SQL dialect of SQLite.
//!
//! There is one writer at a time: all transactions begin IMMEDIATE, and rows need no locks. Times are text with
//! `+00:00`; `strftime` computes them to a millisecond.

use super::Dialect;
use sea_orm::DbBackend;

pub(super) const DIALECT: Dialect = Dialect {
    backend: DbBackend::Sqlite,
    insert_row: "(:message_id, :event_type, :event_version, :aggregate_type, :aggregate_id, :aggregate_version, \
        :ordering_key, :ordered, :payload, :payload_bytes, :headers, :correlation_id, :causation_id, :occurred_at:times)",
    only_in_transaction: None,
    insert_once: "ON CONFLICT (message_id, replay) DO NOTHING",
    max_statement_bytes: None,
    lock_keys: "INSERT INTO {keys} (ordering_key) VALUES :keys
        ON CONFLICT (ordering_key) DO UPDATE SET locked_at = strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')",
    ignore_snapshot: "",
    try_locks: None,
    claim: None,
    claim_function: None,
    queue: None,
    walk_keys: "WITH RECURSIVE walk (k, n) AS (
            SELECT (SELECT ordering_key FROM {outbox}
                     WHERE finished_at IS NULL AND ordering_key > :after
                     ORDER BY ordering_key LIMIT 1), 1
            UNION ALL
            SELECT (SELECT ordering_key FROM {outbox}
                     WHERE finished_at IS NULL AND ordering_key > walk.k
                     ORDER BY ordering_key LIMIT 1), walk.n + 1
              FROM walk
             WHERE walk.k IS NOT NULL AND walk.n < :limit)
        SELECT k FROM walk WHERE k IS NOT NULL",
    heads: super::without_lateral::HEADS,
    runs: super::without_lateral::RUNS,
    followers: super::without_lateral::FOLLOWERS,
    lock_runs: None,
    mark_failed: "UPDATE {outbox} AS o
           SET status = m.status, attempts = max(o.attempts - m.given_back, 0),
               available_at = CASE WHEN m.status = 'pending'
                   THEN strftime('%Y-%m-%dT%H:%M:%f000+00:00', :now, printf('%+.6f seconds', m.delay))
                   ELSE o.available_at END,
               turn_at = CASE WHEN m.status = 'pending'
                   THEN strftime('%Y-%m-%dT%H:%M:%f000+00:00', :now, printf('%+.6f seconds', m.delay))
                   ELSE o.turn_at END,
               finished_at = CASE WHEN m.status = 'dead' THEN :now END,
               claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL, crashes = 0,
               handler_progress = CASE WHEN m.progress IS NULL THEN o.handler_progress
                   ELSE json_patch(m.progress, COALESCE(o.handler_progress, '{}')) END,
               error_class = COALESCE(m.class, o.error_class),
               last_error = COALESCE(m.error, o.last_error),
               failing_since = CASE WHEN m.failing = 1 THEN COALESCE(o.failing_since, :now) ELSE o.failing_since END
          FROM (SELECT json_extract(value, '$.id') AS id, json_extract(value, '$.status') AS status,
                       json_extract(value, '$.given_back') AS given_back,
                       json_extract(value, '$.delay') AS delay, json_extract(value, '$.progress') AS progress,
                       json_extract(value, '$.class') AS class, json_extract(value, '$.error') AS error,
                       json_extract(value, '$.failing') AS failing
                  FROM json_each(:marks)) AS m
         WHERE o.id = m.id AND o.lease_token = :token",
    finish_handler: "UPDATE {outbox}
           SET handler_progress = json_patch(COALESCE(handler_progress, '{}'), :done)
         WHERE id {ids} AND lease_token = :token AND json_extract(handler_progress, '$.\"' || :handler || '\"') IS NULL",
    own_progress: "SELECT handler_progress FROM {outbox} WHERE id {ids} AND lease_token = :token",
    record: "INSERT INTO {inbox} (consumer, message_id) VALUES :rows
        ON CONFLICT (consumer, message_id) DO NOTHING
        RETURNING message_id",
    purge_inbox: "DELETE FROM {inbox}
         WHERE (consumer, message_id) IN (
            SELECT consumer, message_id FROM {inbox}
             WHERE consumed_at < strftime('%Y-%m-%dT%H:%M:%f000+00:00', :now, :older_than)
             ORDER BY consumed_at
             LIMIT :limit)",
    notify: None,
    index_plans: None,
    settings: |_, _| None,
    restore_settings: None,
    probe: None,
    limits: None,
    isolation: None,
    // A comparison of both columns as a row would read all rows of the last event.
    walk_events: "WITH RECURSIVE walk (event, n) AS (
            SELECT json_array(:event_type, :event_version), 0
            UNION ALL
            SELECT COALESCE(
                   (SELECT json_array(o.event_type, o.event_version) FROM {outbox} AS o
                     WHERE o.finished_at IS NULL AND unlikely(o.event_type = json_extract(walk.event, '$[0]'))
                       AND o.event_version > json_extract(walk.event, '$[1]')
                     ORDER BY o.event_version LIMIT 1),
                   (SELECT json_array(o.event_type, o.event_version) FROM {outbox} AS o
                     WHERE o.finished_at IS NULL AND o.event_type > json_extract(walk.event, '$[0]')
                     ORDER BY o.event_type, o.event_version LIMIT 1)), walk.n + 1
              FROM walk
             WHERE walk.event IS NOT NULL AND walk.n < :limit)
        SELECT json_extract(event, '$[0]') AS event_type, json_extract(event, '$[1]') AS event_version
          FROM walk WHERE n > 0 AND event IS NOT NULL",
    doctor: super::doctor::sqlite::DOCTOR,
    isolation_column: 0,
    now: "strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')",
    returning: Some(" RETURNING {claimed}"),
    later: "strftime('%Y-%m-%dT%H:%M:%f000+00:00', :now, :span)",
    earlier: "strftime('%Y-%m-%dT%H:%M:%f000+00:00', :now, :span)",
    fragments: &[
        ("ids", "IN (SELECT value FROM json_each(:ids))"),
        ("durably", ""),
        ("lock", ""),
        ("skip_locked", ""),
        ("and_lock_row", ""),
        ("and_lock_key", ""),
        ("lock_scanned", ""),
        ("and_wait_briefly", ""),
        ("by_id", ""),
        ("with_ids", "@ WHERE id {ids}"),
        ("with_ids_of_query", "@ WHERE id IN (:query)"),
        ("with_keys", "@ WHERE ordering_key IN (:keys)"),
        ("delete", "DELETE"),
        ("and_same_length", ""),
        ("is_value", "@ = :v"),
        ("latest", ""),
        ("share", ""),
        ("event_of", "substr(@, instr(@, ':') + 1)"),
        ("tenant_mark", "CASE WHEN instr(@, {tenant_tag_start}) > 0 THEN substr(@, instr(@, {tenant_tag_start})) END"),
        ("has_header", "EXISTS (SELECT 1 FROM json_each(CASE WHEN json_valid(@) THEN @ END) AS h
            WHERE h.key = :name AND h.value = :value)"),
        ("headers_with_due", r#"CASE WHEN {is_scheduled @} AND json_valid(@headers)
            THEN json_set(@headers, '$."outbox-due"', printf('%d', round((julianday(@available_at) - 2440587.5) * 86400000)))
            ELSE @headers END"#),
        ("catch_up_headers", r#"CASE WHEN instr(lower(@headers), '"traceparent"') > 0 AND json_valid(@headers)
            THEN json_set({headers_with_due @}, '$."outbox-catch-up"', 'true') ELSE {headers_with_due @} END"#),
        ("contains", "instr(@, :v) > 0"),
        ("until_colon", "substr(@, 1, instr(@, {handler_end}))"),
        ("queue_name", ":queue || @"),
        ("queue_key", ":queue_key || @"),
        ("unless_stored", "ON CONFLICT DO NOTHING"),
        ("and_all_leased", " AND :rows = (SELECT COUNT(*) FROM {outbox} WHERE id {ids} AND lease_token = :token{and_without_history})"),
        ("text", "@"),
        ("json", "@"),
        ("bigint", "@"),
        ("unresolved", "@.finished_at IS NOT NULL AND @.error_class IS NOT NULL AND @.resolved_at IS NULL"),
        ("failing", "@.finished_at IS NULL AND @.failing_since IS NOT NULL"),
        ("by_failing_index", " ORDER BY @.failing_since"),
        ("relays_version", "(SELECT {text value} FROM {control} WHERE kind = {kind version} AND name = 'relays')"),
        ("proceed", "SELECT p.value FROM json_each(:proceed) AS p"),
        ("on_conflict", "ON CONFLICT (@) DO UPDATE SET"),
        ("new", "excluded.@"),
        ("same_key", "ordering_key = @"),
        ("live_index", ""),
        ("and_head_is_due", " AND turn_at <= :now"),
        // Otherwise, the planner scans a table that was analysed with only one event type.
        ("is_of_route", "unlikely(event_type = r.event_type)"),
        ("may_wait", "@ IN ({waiting_names})"),
        // Selects the index of live rows. Without an order, a table that was analysed during a backlog is scanned.
        ("live_order", " ORDER BY event_type, event_version"),
        ("live_key_index", ""),
        // For statements that don't sort by this index. Without statistics, the planner prefers the index of all finished rows,
        // and with them, SQLite 3.54 scans the table.
        ("unresolved_index", "INDEXED BY {name:outbox_unresolved}"),
        ("by_message", ""),
        ("deliveries_by_message", ""),
        ("join_deliveries_of", "JOIN {deliveries}"),
        (
            "claimed",
            "id, message_id, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key, \
            payload, {headers_with_due} AS headers, correlation_id, causation_id, occurred_at, attempts, claims, crashes, turn_at, \
            handler_progress, replay, (julianday(give_up_at) - julianday(:now)) * 86400.0 AS time_left, {relays_version} AS relays_version",
        ),
        (
            "route_list",
            "(SELECT json_extract(value, '$.n') AS n, json_extract(value, '$.event_type') AS event_type, \
                json_extract(value, '$.event_version') AS event_version FROM json_each(:routes)) AS r",
        ),
        (
            "key_list",
            "(SELECT json_extract(value, '$.n') AS n, json_extract(value, '$.k') AS k FROM json_each(:keys)) AS r",
        ),
        (
            "failure_list",
            "(SELECT json_extract(value, '$.id') AS id, json_extract(value, '$.handler') AS handler, \
                json_extract(value, '$.class') AS class, json_extract(value, '$.error') AS error, \
                json_extract(value, '$.fingerprint') AS fingerprint FROM json_each(:failed)) AS f",
        ),
        (
            "replayed_rows",
            "(SELECT json_extract(value, '$.n') AS n, json_extract(value, '$.id') AS id, json_extract(value, '$.replay') AS replay, \
                json_extract(value, '$.progress') AS progress, json_extract(value, '$.reason') AS reason FROM json_each(:rows)) AS r \
            CROSS JOIN {outbox} AS o ON o.id = r.id",
        ),
        (
            "row_list",
            "(SELECT json_extract(value, '$.id') AS id, json_extract(value, '$.k') AS k FROM json_each(:rows)) AS r",
        ),
    ],
};
