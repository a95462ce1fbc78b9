@refuse a new table {outbox} would hide the one of format 1 in a later schema of the search path; migrate with that schema first in the path
    @if NOT {has outbox} AND {schema} = current_schema()
    AND EXISTS (SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass(quote_ident({text outbox})) AND attname = 'replay_of');

-- Locks these before the outbox, like saves do. The other order would deadlock with them.
@if {has outbox_inbox} AND {has outbox_keys};
LOCK TABLE {inbox}, {keys} IN SHARE MODE;

@if {has outbox replay_of};
LOCK TABLE {keys}, {outbox}, {attempts};

-- The script of format 2 may have been tried on these tables, and has left a second inbox.
@if {has outbox replay_of} AND {has inbox consumer message_id consumed_at} AND {has outbox_inbox};
INSERT INTO {index:inbox} (consumer, message_id, consumed_at) SELECT consumer, message_id, consumed_at FROM {inbox} ON CONFLICT DO NOTHING;
DROP TABLE {inbox};

@if {has outbox replay_of} AND {has inbox consumer message_id consumed_at};
ALTER TABLE {index:inbox} RENAME TO {bare:inbox};
ALTER INDEX IF EXISTS {index:inbox_pkey} RENAME TO {name:outbox_inbox_pkey};
ALTER INDEX IF EXISTS {index:inbox_consumed_at} RENAME TO {name:outbox_inbox_consumed_at};

-- Converts format 1 in place, so that owners, rights and publications stay.
@if {has outbox replay_of};
ALTER TABLE {outbox} RENAME completed_handlers TO handler_progress;
ALTER TABLE {outbox} RENAME replayed_by TO operated_by;
ALTER TABLE {outbox} RENAME replay_reason TO operator_reason;
DROP INDEX IF EXISTS {index:outbox_live}, {index:outbox_attempts_row};
ALTER TABLE {outbox}
    DROP CONSTRAINT {name:outbox_message_id}, DROP CONSTRAINT {name:outbox_status}, DROP CONSTRAINT {name:outbox_aggregate},
    DROP CONSTRAINT {name:outbox_lease}, DROP CONSTRAINT {name:outbox_finished}, DROP CONSTRAINT {name:outbox_error},
    DROP CONSTRAINT {name:outbox_resolved}, DROP CONSTRAINT {name:outbox_replay},
    DROP CONSTRAINT IF EXISTS {name:outbox_event_version_check}, DROP CONSTRAINT IF EXISTS {name:outbox_attempts_check},
    DROP CONSTRAINT IF EXISTS {name:outbox_claims_check}, DROP CONSTRAINT IF EXISTS {name:outbox_last_error_check},
    DROP lane,
    ADD turn_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    ADD crashes smallint NOT NULL DEFAULT 0,
    ADD failing_since timestamptz,
    ADD replay smallint NOT NULL DEFAULT 0,
    ADD ordered smallint NOT NULL DEFAULT 0,
    ADD give_up_at timestamptz,
    ADD payload_bytes integer NOT NULL DEFAULT 0,
    SET (fillfactor = 45);
-- Unlike an UPDATE, this leaves no dead row versions, and sends nothing to readers of the log.
ALTER TABLE {outbox}
    ALTER turn_at TYPE timestamptz USING available_at,
    ALTER crashes TYPE smallint USING CASE WHEN isolated THEN 1 ELSE 0 END,
    ALTER ordered TYPE smallint USING CASE WHEN ordering_key IS NULL THEN 0 ELSE 1 END,
    ALTER payload_bytes TYPE integer USING octet_length(CAST(payload AS text));

-- Replays get the message id of the oldest row of their chain, and continue its fencing tokens.
CREATE TABLE {index:outbox_upgrade} AS
    WITH RECURSIVE chain (id, old_id, new_id, cause, replay, claims) AS (
        SELECT o.id, o.message_id, COALESCE(p.message_id, o.message_id), CASE WHEN p.id IS NULL THEN o.causation_id ELSE p.causation_id END,
               1, o.claims + COALESCE(p.claims, 0)
          FROM {outbox} AS o LEFT JOIN {outbox} AS p ON p.id = o.replay_of
         WHERE o.replay_of IS NOT NULL AND p.replay_of IS NULL
        UNION ALL
        SELECT o.id, o.message_id, c.new_id, c.cause, c.replay + 1, o.claims + c.claims
          FROM chain AS c JOIN {outbox} AS o ON o.replay_of = c.id)
    SELECT * FROM chain;
-- The operator of a resolved row is the one who skipped it.
UPDATE {outbox} AS o SET operated_by = NULL, operator_reason = NULL
  FROM {outbox} AS r WHERE r.replay_of = o.id AND o.resolved_at IS NOT NULL;
UPDATE {outbox} AS o SET message_id = c.new_id, causation_id = c.cause, replay = c.replay, claims = c.claims
  FROM {index:outbox_upgrade} AS c WHERE c.id = o.id;
UPDATE {outbox} AS o SET causation_id = c.new_id FROM {index:outbox_upgrade} AS c WHERE c.old_id = o.causation_id;
UPDATE {attempts} AS a SET message_id = c.new_id FROM {index:outbox_upgrade} AS c WHERE c.id = a.outbox_id;

-- A replay that has passed the inbox must not pass it again under its new id.
@if {has outbox replay_of} AND {has outbox_inbox};
INSERT INTO {inbox} (consumer, message_id, consumed_at)
    SELECT i.consumer, c.new_id, i.consumed_at FROM {inbox} AS i JOIN {index:outbox_upgrade} AS c ON c.old_id = i.message_id
    ON CONFLICT DO NOTHING;

@if {has outbox replay_of};
DROP TABLE {index:outbox_upgrade};
ALTER TABLE {outbox}
    DROP isolated, DROP replay_of,
    ADD CONSTRAINT {name:outbox_ordered} CHECK ((ordered = 0) = (ordering_key IS NULL)),
    ADD CONSTRAINT {name:outbox_message_id} UNIQUE (message_id, replay);

-- The last of equal failures counts them all. SQL can't compute their hash, so the id is the fingerprint.
ALTER TABLE {attempts}
    ADD fingerprint bigint,
    ADD times integer NOT NULL DEFAULT 1,
    ADD first_failed_at timestamptz NOT NULL DEFAULT statement_timestamp();
UPDATE {attempts} AS a SET fingerprint = a.id, times = g.times, first_failed_at = g.since
  FROM (SELECT MAX(id) AS id, COUNT(*) AS times, MIN(failed_at) AS since FROM {attempts}
         GROUP BY outbox_id, handler_id, error_class, error) AS g
 WHERE g.id = a.id;
DELETE FROM {attempts} WHERE fingerprint IS NULL;
ALTER TABLE {attempts} ALTER fingerprint SET NOT NULL;
ANALYZE {outbox}, {attempts};
