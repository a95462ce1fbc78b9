-- Without this, the ids of purged rows would be used again.
UPDATE {catalogue sqlite_sequence} SET name = {text outbox} WHERE name = {text outbox_format_1};
UPDATE {catalogue sqlite_sequence} SET name = {text outbox_attempts} WHERE name = {text outbox_format_1_attempts};

-- Replays get the message id of the oldest row of their chain, and continue its fencing tokens.
CREATE TABLE {index:outbox_upgrade} (id INTEGER PRIMARY KEY, old_id BLOB UNIQUE, new_id, cause, replay, claims);
INSERT INTO {index:outbox_upgrade}
    WITH RECURSIVE chain (id, old_id, new_id, cause, replay, claims) AS (
        SELECT o.id, o.message_id, COALESCE(p.message_id, o.message_id), CASE WHEN p.id IS NULL THEN o.causation_id ELSE p.causation_id END,
               1, o.claims + COALESCE(p.claims, 0)
          FROM {index:outbox_format_1} AS o LEFT JOIN {index:outbox_format_1} AS p ON p.id = o.replay_of
         WHERE o.replay_of IS NOT NULL AND p.replay_of IS NULL
        UNION ALL
        SELECT o.id, o.message_id, c.new_id, c.cause, c.replay + 1, o.claims + c.claims
          FROM chain AS c JOIN {index:outbox_format_1} AS o ON o.replay_of = c.id)
    SELECT * FROM chain;
INSERT INTO {outbox} (id, message_id, replay, claims, causation_id, ordered, payload_bytes, turn_at, crashes, handler_progress,
        operated_by, operator_reason, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key,
        correlation_id, occurred_at, created_at, available_at, status, attempts, claimed_by, lease_token, lease_expires_at,
        finished_at, error_class, last_error, resolved_at, headers, payload)
    SELECT o.id, COALESCE(c.new_id, o.message_id), COALESCE(c.replay, 0), COALESCE(c.claims, o.claims),
           CASE WHEN c.id IS NULL THEN o.causation_id ELSE c.cause END,
           ordering_key IS NOT NULL, length(CAST(payload AS BLOB)), available_at, isolated, completed_handlers,
           replayed_by, replay_reason, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key,
           correlation_id, occurred_at, created_at, available_at, status, attempts, claimed_by, lease_token, lease_expires_at,
           finished_at, error_class, last_error, resolved_at, headers, payload
      FROM {index:outbox_format_1} AS o LEFT JOIN {index:outbox_upgrade} AS c ON c.id = o.id;
-- The operator of a resolved row is the one who skipped it.
UPDATE {outbox} SET operated_by = NULL, operator_reason = NULL
 WHERE resolved_at IS NOT NULL AND id IN (SELECT replay_of FROM {index:outbox_format_1} WHERE replay_of IS NOT NULL);
UPDATE {outbox} SET causation_id = c.new_id FROM {index:outbox_upgrade} AS c WHERE c.old_id = causation_id;

-- The last of equal failures counts them all. SQL can't compute their hash, so the id is the fingerprint.
INSERT INTO {attempts} (id, fingerprint, message_id, times, first_failed_at, outbox_id, attempt, relay, handler_id, error_class, error, failed_at)
    SELECT a.id, a.id, COALESCE(c.new_id, a.message_id), g.times, g.since, outbox_id, attempt, relay, handler_id, error_class, error, failed_at
      FROM (SELECT MAX(id) AS id, COUNT(*) AS times, MIN(failed_at) AS since FROM {index:outbox_format_1_attempts}
             GROUP BY outbox_id, handler_id, error_class, error) AS g
      JOIN {index:outbox_format_1_attempts} AS a ON a.id = g.id
      LEFT JOIN {index:outbox_upgrade} AS c ON c.id = a.outbox_id;

-- A replay that has passed the inbox must not pass it again under its new id.
INSERT OR IGNORE INTO {inbox} (consumer, message_id, consumed_at)
    SELECT consumer, message_id, consumed_at FROM {index:outbox_format_1_inbox}
    UNION ALL
    SELECT consumer, new_id, consumed_at FROM {index:outbox_format_1_inbox} JOIN {index:outbox_upgrade} ON old_id = message_id;

-- SQLite's shell continues after an error.
@refuse not all rows of {outbox}, its history and its inbox were copied; fix the first error and migrate again
    @if (SELECT COUNT(*) FROM {outbox}) <> (SELECT COUNT(*) FROM {index:outbox_format_1})
    OR (SELECT TOTAL(times) FROM {attempts}) <> (SELECT COUNT(*) FROM {index:outbox_format_1_attempts})
    OR (SELECT COUNT(*) FROM {inbox}) < (SELECT COUNT(*) FROM {index:outbox_format_1_inbox});
DROP TABLE {index:outbox_upgrade};
DROP TABLE {index:outbox_format_1};
DROP TABLE {index:outbox_format_1_attempts};
DROP TABLE {index:outbox_format_1_inbox};
