CREATE TABLE IF NOT EXISTS {qualified:outbox} (
    id                 INTEGER PRIMARY KEY AUTOINCREMENT,
    message_id         BLOB    NOT NULL UNIQUE,
    event_type         TEXT    NOT NULL,
    event_version      INTEGER NOT NULL CHECK (event_version BETWEEN 1 AND 65535),
    aggregate_type     TEXT,
    aggregate_id       TEXT,
    aggregate_version  BIGINT,
    ordering_key       TEXT,
    lane               INTEGER CHECK (lane BETWEEN 0 AND 255),
    payload            TEXT    NOT NULL,
    headers            TEXT    NOT NULL DEFAULT '{}',
    correlation_id     TEXT,
    causation_id       BLOB,
    status             TEXT    NOT NULL DEFAULT 'pending',
    attempts           INTEGER NOT NULL DEFAULT 0 CHECK (attempts >= 0),
    claims             BIGINT  NOT NULL DEFAULT 0 CHECK (claims >= 0),
    available_at       TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    claimed_by         TEXT,
    lease_token        BLOB,
    lease_expires_at   TEXT,
    isolated           BOOLEAN NOT NULL DEFAULT FALSE,
    occurred_at        TEXT    NOT NULL,
    created_at         TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    finished_at        TEXT,
    completed_handlers TEXT,
    last_error         TEXT    CHECK (length(last_error) <= 2000),
    error_class        TEXT,
    replay_of          BIGINT,
    replayed_by        TEXT,
    replay_reason      TEXT,
    resolved_at        TEXT,
    CONSTRAINT {name:outbox_status} CHECK (status IN ('pending', 'claimed', 'dispatched', 'dead')),
    CONSTRAINT {name:outbox_aggregate} CHECK ((aggregate_type IS NULL) = (aggregate_id IS NULL)),
    CONSTRAINT {name:outbox_lane} CHECK ((lane IS NULL) = (ordering_key IS NULL)),
    CONSTRAINT {name:outbox_lease} CHECK (
        (status = 'claimed') = (lease_token IS NOT NULL)
        AND (lease_token IS NULL) = (lease_expires_at IS NULL)
        AND (lease_token IS NULL) = (claimed_by IS NULL)
        AND (NOT isolated OR lease_token IS NOT NULL)),
    CONSTRAINT {name:outbox_finished} CHECK ((status IN ('dispatched', 'dead')) = (finished_at IS NOT NULL)),
    CONSTRAINT {name:outbox_error} CHECK (
        (status <> 'dead' OR error_class IS NOT NULL) AND (status <> 'dispatched' OR error_class IS NULL)),
    CONSTRAINT {name:outbox_resolved} CHECK (resolved_at IS NULL OR status = 'dead'),
    CONSTRAINT {name:outbox_replay} CHECK (replay_of IS NULL OR replayed_by IS NOT NULL)
);
CREATE INDEX IF NOT EXISTS {qualified:outbox_live} ON {name:outbox} (event_type, event_version, lane, available_at, id)
    WHERE finished_at IS NULL;
CREATE INDEX IF NOT EXISTS {qualified:outbox_live_key} ON {name:outbox} (ordering_key, id)
    WHERE finished_at IS NULL AND ordering_key IS NOT NULL;
CREATE INDEX IF NOT EXISTS {qualified:outbox_live_replay} ON {name:outbox} (id)
    WHERE finished_at IS NULL AND replay_of IS NOT NULL;
CREATE INDEX IF NOT EXISTS {qualified:outbox_unresolved} ON {name:outbox} (ordering_key, id)
    WHERE finished_at IS NOT NULL AND error_class IS NOT NULL AND resolved_at IS NULL;
CREATE INDEX IF NOT EXISTS {qualified:outbox_finished_at} ON {name:outbox} (finished_at)
    WHERE finished_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS {qualified:outbox_resolved_at} ON {name:outbox} (resolved_at)
    WHERE resolved_at IS NOT NULL;
CREATE UNIQUE INDEX IF NOT EXISTS {qualified:outbox_replay_of} ON {name:outbox} (replay_of)
    WHERE replay_of IS NOT NULL;
CREATE TABLE IF NOT EXISTS {qualified:outbox_attempts} (
    id          INTEGER PRIMARY KEY AUTOINCREMENT,
    outbox_id   BIGINT  NOT NULL,
    message_id  BLOB    NOT NULL,
    attempt     INTEGER NOT NULL,
    relay       TEXT    NOT NULL,
    handler_id  TEXT,
    error_class TEXT    NOT NULL,
    error       TEXT    NOT NULL CHECK (length(error) <= 2000),
    failed_at   TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now'))
);
CREATE INDEX IF NOT EXISTS {qualified:outbox_attempts_row} ON {name:outbox_attempts} (outbox_id, id);
CREATE INDEX IF NOT EXISTS {qualified:outbox_attempts_failed_at} ON {name:outbox_attempts} (failed_at);
CREATE TABLE IF NOT EXISTS {qualified:inbox} (
    consumer     TEXT NOT NULL,
    message_id   BLOB NOT NULL,
    consumed_at  TEXT NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    PRIMARY KEY (consumer, message_id)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS {qualified:inbox_consumed_at} ON {name:inbox} (consumed_at);
CREATE TABLE IF NOT EXISTS {qualified:outbox_keys} (
    ordering_key TEXT NOT NULL PRIMARY KEY,
    locked_at    TEXT NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now'))
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS {qualified:outbox_keys_locked_at} ON {name:outbox_keys} (locked_at);
CREATE TABLE IF NOT EXISTS {qualified:outbox_lanes} (
    lane INTEGER NOT NULL PRIMARY KEY CHECK (lane BETWEEN 0 AND 255)
);
WITH RECURSIVE counted (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM counted WHERE n < 255)
INSERT INTO {qualified:outbox_lanes} (lane) SELECT n FROM counted WHERE true ON CONFLICT (lane) DO NOTHING;
CREATE TABLE IF NOT EXISTS {qualified:outbox_control} (
    kind        TEXT NOT NULL,
    name        TEXT NOT NULL,
    value       TEXT,
    set_by      TEXT,
    reason      TEXT,
    updated_at  TEXT NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    expires_at  TEXT,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID;
INSERT INTO {qualified:outbox_control} (kind, name) VALUES ('lock', 'purge') ON CONFLICT (kind, name) DO NOTHING;
