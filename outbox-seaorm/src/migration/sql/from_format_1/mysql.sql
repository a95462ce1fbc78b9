-- Converts format 1 in place. Each statement commits, so each can be the last one before a restart.
-- The column upgrade_replay_of marks an unfinished conversion. Until it ends, no release can save or claim: format 1 needs
-- `lane`, and format 2 needs `give_up_at`.
@if {has outbox replay_of};
@refuse a trigger on {outbox} uses a column that the upgrade renames or removes; drop the trigger and migrate again
    @if EXISTS (SELECT 1 FROM information_schema.triggers WHERE event_object_schema = {schema} AND event_object_table = {text outbox}
        AND LOWER(action_statement) REGEXP '(new|old)[.]`?(lane|isolated|unresolved|completed_handlers|replay_of|replayed_by|replay_reason)');
-- Without the right to drop tables, this fails before anything has changed.
DROP TABLE IF EXISTS {index:outbox_upgrade_of_format_1};
ALTER TABLE {outbox}
    DROP CONSTRAINT {name:outbox_status}, DROP CONSTRAINT {name:outbox_aggregate}, DROP CONSTRAINT {name:outbox_lane},
    DROP CONSTRAINT {name:outbox_lease}, DROP CONSTRAINT {name:outbox_finished}, DROP CONSTRAINT {name:outbox_error},
    DROP CONSTRAINT {name:outbox_resolved}, DROP CONSTRAINT {name:outbox_replay},
    DROP KEY {name:outbox_message_id}, DROP KEY {name:outbox_live}, DROP KEY {name:outbox_unresolved},
    DROP lane, DROP unresolved,
    MODIFY event_version INT NOT NULL,
    MODIFY attempts INT NOT NULL DEFAULT 0,
    MODIFY claims BIGINT NOT NULL DEFAULT 0,
    CHANGE isolated crashes SMALLINT NOT NULL DEFAULT 0,
    CHANGE completed_handlers handler_progress LONGTEXT,
    CHANGE replayed_by operated_by VARCHAR(200),
    CHANGE replay_reason operator_reason VARCHAR(2000),
    CHANGE replay_of upgrade_replay_of BIGINT,
    ADD replay SMALLINT NOT NULL DEFAULT 0,
    ADD failing_since DATETIME(6),
    -- Unlike an UPDATE, generated columns write no rows to the binary log. They become ordinary ones at the end.
    ADD ordered SMALLINT AS (ordering_key IS NOT NULL) STORED,
    ADD turn_at DATETIME(6) AS (available_at) STORED,
    ADD payload_bytes INT AS (LENGTH(payload)) STORED;

-- The script of format 2 may have been tried on these tables, and has left a second inbox.
@if {has outbox upgrade_replay_of} AND {has inbox consumer message_id consumed_at} AND {has outbox_inbox};
INSERT IGNORE INTO {index:inbox} (consumer, message_id, consumed_at) SELECT consumer, message_id, consumed_at FROM {inbox};
DROP TABLE {inbox};

@if {has outbox upgrade_replay_of} AND {has inbox consumer message_id consumed_at};
ALTER TABLE {index:inbox} RENAME KEY {name:inbox_consumed_at} TO {name:outbox_inbox_consumed_at}, RENAME TO {inbox};

@if {has outbox upgrade_replay_of} AND NOT {has outbox_attempts fingerprint};
ALTER TABLE {attempts}
    ADD fingerprint BIGINT,
    ADD times INT NOT NULL DEFAULT 1,
    ADD first_failed_at DATETIME(6);

-- The last of equal failures counts them all. SQL can't compute their hash, so the id is the fingerprint.
@if {has outbox upgrade_replay_of};
UPDATE {attempts} AS a
  JOIN (SELECT MAX(id) AS id, COUNT(*) AS times, MIN(failed_at) AS since FROM {attempts}
         GROUP BY outbox_id, handler_id, error_class, SHA2(error, 256)) AS g ON g.id = a.id
   SET a.fingerprint = a.id, a.times = g.times, a.first_failed_at = g.since
 WHERE a.fingerprint IS NULL;
DELETE FROM {attempts} WHERE fingerprint IS NULL;
ALTER TABLE {attempts}
    MODIFY fingerprint BIGINT NOT NULL,
    MODIFY first_failed_at DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    DROP KEY {name:outbox_attempts_row},
    ADD UNIQUE KEY {name:outbox_attempts_row} (outbox_id, fingerprint);

-- Replays get the message id of the oldest row of their chain, and continue its fencing tokens.
CREATE TABLE IF NOT EXISTS {index:outbox_upgrade_of_format_1} (
    id BIGINT PRIMARY KEY, old_id BINARY(16) UNIQUE, new_id BINARY(16), cause BINARY(16), replay INT, claims BIGINT
) ENGINE = InnoDB;
-- By default, a recursion ends after 1,000 steps. The first comment is for MariaDB, the second for MySQL.
/*M! SET STATEMENT max_recursive_iterations = 100000 FOR */
REPLACE /*+ SET_VAR(cte_max_recursion_depth = 100000) */ INTO {index:outbox_upgrade_of_format_1}
    WITH RECURSIVE chain (id, old_id, new_id, cause, replay, claims) AS (
        SELECT o.id, o.message_id, COALESCE(p.message_id, o.message_id), CASE WHEN p.id IS NULL THEN o.causation_id ELSE p.causation_id END,
               1, o.claims + COALESCE(p.claims, 0)
          FROM {outbox} AS o LEFT JOIN {outbox} AS p ON p.id = o.upgrade_replay_of
         WHERE o.upgrade_replay_of IS NOT NULL AND p.upgrade_replay_of IS NULL
        UNION ALL
        SELECT o.id, o.message_id, c.new_id, c.cause, c.replay + 1, o.claims + c.claims
          FROM chain AS c JOIN {outbox} AS o ON o.upgrade_replay_of = c.id)
    SELECT * FROM chain;
-- The operator of a resolved row is the one who skipped it.
UPDATE {outbox} AS o JOIN {outbox} AS r ON r.upgrade_replay_of = o.id
   SET o.operated_by = NULL, o.operator_reason = NULL WHERE o.resolved_at IS NOT NULL;
UPDATE {outbox} AS o JOIN {index:outbox_upgrade_of_format_1} AS c ON c.id = o.id
   SET o.message_id = c.new_id, o.causation_id = c.cause, o.replay = c.replay, o.claims = c.claims, o.upgrade_replay_of = NULL;
UPDATE {outbox} AS o JOIN {index:outbox_upgrade_of_format_1} AS c ON c.old_id = o.causation_id SET o.causation_id = c.new_id;
UPDATE {attempts} AS a JOIN {index:outbox_upgrade_of_format_1} AS c ON c.id = a.outbox_id SET a.message_id = c.new_id;

-- A replay that has passed the inbox must not pass it again under its new id.
@if {has outbox upgrade_replay_of} AND {has outbox_inbox};
INSERT IGNORE INTO {inbox} (consumer, message_id, consumed_at)
    SELECT i.consumer, c.new_id, i.consumed_at FROM {inbox} AS i JOIN {index:outbox_upgrade_of_format_1} AS c ON c.old_id = i.message_id;

@if {has outbox upgrade_replay_of};
DROP TABLE {index:outbox_upgrade_of_format_1};
ALTER TABLE {outbox}
    DROP upgrade_replay_of,
    MODIFY ordered SMALLINT NOT NULL DEFAULT 0,
    MODIFY turn_at DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    MODIFY payload_bytes INT NOT NULL DEFAULT 0,
    ADD give_up_at DATETIME(6),
    ADD problem TINYINT AS (CASE WHEN finished_at IS NULL THEN CASE WHEN failing_since IS NOT NULL THEN 2 END
                                 WHEN error_class IS NOT NULL AND resolved_at IS NULL THEN 1 END) STORED,
    ADD CONSTRAINT {name:outbox_status} CHECK (1 =
        CASE WHEN finished_at IS NULL THEN status IN ('pending', 'claimed') AND resolved_at IS NULL
             WHEN error_class IS NULL THEN status = 'dispatched'
             ELSE status = 'dead' END),
    ADD CONSTRAINT {name:outbox_lease} CHECK (1 =
        CASE WHEN status = 'claimed' THEN lease_token IS NOT NULL AND lease_expires_at IS NOT NULL
             ELSE lease_token IS NULL AND lease_expires_at IS NULL END),
    ADD CONSTRAINT {name:outbox_ordered} CHECK ((ordered = 0) = (ordering_key IS NULL)),
    ADD UNIQUE KEY {name:outbox_message_id} (message_id, replay),
    ADD KEY {name:outbox_live} (finished_at, event_type, event_version, ordered, turn_at, id),
    ADD KEY {name:outbox_problem} (problem, ordering_key, id);
