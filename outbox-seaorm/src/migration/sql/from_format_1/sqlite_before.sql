-- SQLite can't change constraints. So this moves the tables of format 1 aside, to copy their rows into new ones.
@if {has outbox replay_of};
DROP INDEX IF EXISTS {index:outbox_live};
DROP INDEX IF EXISTS {index:outbox_live_key};
DROP INDEX IF EXISTS {index:outbox_live_replay};
DROP INDEX IF EXISTS {index:outbox_unresolved};
DROP INDEX IF EXISTS {index:outbox_finished_at};
DROP INDEX IF EXISTS {index:outbox_resolved_at};
DROP INDEX IF EXISTS {index:outbox_attempts_row};
DROP INDEX IF EXISTS {index:outbox_attempts_failed_at};
DROP INDEX IF EXISTS {index:inbox_consumed_at};
CREATE TABLE IF NOT EXISTS {index:inbox} (consumer, message_id, consumed_at);
ALTER TABLE {outbox} RENAME TO {name:outbox_format_1};
ALTER TABLE {attempts} RENAME TO {name:outbox_format_1_attempts};
ALTER TABLE {index:inbox} RENAME TO {name:outbox_format_1_inbox};
-- A rename also changes everything that refers to the table.
@refuse the upgrade would lose a column, index, trigger, view or foreign key that you have added for {outbox}, {attempts} or {index:inbox}; drop it, migrate, and create it again
    @if {columns outbox_format_1} <> 31 OR {columns outbox_format_1_attempts} <> 9 OR {columns outbox_format_1_inbox} <> 3
    OR EXISTS (SELECT 1 FROM {catalogue sqlite_master} WHERE instr(sql, 'outbox_format_1') AND name NOT IN
        ({text outbox_format_1}, {text outbox_format_1_attempts}, {text outbox_format_1_inbox}, {text outbox_replay_of}));
