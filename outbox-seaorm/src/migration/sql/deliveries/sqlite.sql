-- Events that were handed over to single handlers. The columns are those of the outbox, so the same statements serve both.
-- event_type is "@HANDLER:EVENT", and ordering_key begins with a hash of the handler. A row is deleted when it is delivered.
CREATE TABLE IF NOT EXISTS {deliveries} (
    id                 INTEGER PRIMARY KEY AUTOINCREMENT,
    message_id         BLOB    NOT NULL,
    replay             INTEGER NOT NULL DEFAULT 0,
    event_type         TEXT    NOT NULL,
    event_version      INTEGER NOT NULL,
    aggregate_type     TEXT,
    aggregate_id       TEXT,
    aggregate_version  BIGINT,
    ordering_key       TEXT,
    ordered            INTEGER NOT NULL DEFAULT 0,
    correlation_id     TEXT,
    causation_id       BLOB,
    occurred_at        TEXT    NOT NULL,
    created_at         TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    give_up_at         TEXT,
    payload_bytes      INTEGER NOT NULL DEFAULT 0,
    available_at       TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    turn_at            TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    crashes            INTEGER     NOT NULL DEFAULT 0,
    status             TEXT    NOT NULL DEFAULT 'pending',
    attempts           INTEGER NOT NULL DEFAULT 0,
    claims             BIGINT  NOT NULL DEFAULT 0,
    claimed_by         TEXT,
    lease_token        BLOB,
    lease_expires_at   TEXT,
    finished_at        TEXT,
    error_class        TEXT,
    last_error         TEXT,
    failing_since      TEXT,
    resolved_at        TEXT,
    operated_by        TEXT,
    operator_reason    TEXT,
    handler_progress   TEXT,
    headers            TEXT    NOT NULL DEFAULT '{}',
    payload            TEXT    NOT NULL,
    CONSTRAINT {name:outbox_deliveries_status} CHECK (
        CASE WHEN finished_at IS NULL THEN status IN ('pending', 'claimed') AND resolved_at IS NULL
             WHEN error_class IS NULL THEN status = 'dispatched'
             ELSE status = 'dead' END),
    CONSTRAINT {name:outbox_deliveries_lease} CHECK (
        CASE WHEN status = 'claimed' THEN lease_token IS NOT NULL AND lease_expires_at IS NOT NULL
             ELSE lease_token IS NULL AND lease_expires_at IS NULL END),
    CONSTRAINT {name:outbox_deliveries_ordered} CHECK ((ordered = 0) = (ordering_key IS NULL)),
    UNIQUE (message_id, event_type, replay)
);
CREATE INDEX IF NOT EXISTS {index:outbox_deliveries_live} ON {bare:deliveries} (event_type, event_version, ordered, turn_at, id)
    WHERE finished_at IS NULL;
CREATE INDEX IF NOT EXISTS {index:outbox_deliveries_live_key} ON {bare:deliveries} (ordering_key, id)
    WHERE finished_at IS NULL AND ordering_key IS NOT NULL;
CREATE INDEX IF NOT EXISTS {index:outbox_deliveries_unresolved} ON {bare:deliveries} (ordering_key, id)
    WHERE finished_at IS NOT NULL AND error_class IS NOT NULL AND resolved_at IS NULL;
CREATE INDEX IF NOT EXISTS {index:outbox_deliveries_failing} ON {bare:deliveries} (failing_since)
    WHERE finished_at IS NULL AND failing_since IS NOT NULL;
CREATE INDEX IF NOT EXISTS {index:outbox_deliveries_finished_at} ON {bare:deliveries} (finished_at)
    WHERE finished_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS {index:outbox_deliveries_resolved_at} ON {bare:deliveries} (resolved_at)
    WHERE resolved_at IS NOT NULL;

-- The failures of deliveries.
CREATE TABLE IF NOT EXISTS {delivery_attempts} (
    id              INTEGER PRIMARY KEY AUTOINCREMENT,
    outbox_id       BIGINT  NOT NULL,
    message_id      BLOB    NOT NULL,
    attempt         INTEGER NOT NULL,
    relay           TEXT    NOT NULL,
    handler_id      TEXT,
    error_class     TEXT    NOT NULL,
    error           TEXT    NOT NULL CHECK (length(error) <= 2000),
    fingerprint     BIGINT  NOT NULL,
    times           INTEGER NOT NULL DEFAULT 1,
    first_failed_at TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')),
    failed_at       TEXT    NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now'))
);
CREATE UNIQUE INDEX IF NOT EXISTS {index:outbox_delivery_attempts_row} ON {bare:delivery_attempts} (outbox_id, fingerprint);
CREATE INDEX IF NOT EXISTS {index:outbox_delivery_attempts_at} ON {bare:delivery_attempts} (failed_at);
