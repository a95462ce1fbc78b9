-- Events that were handed over to single handlers. The columns are those of the outbox, so the same statements serve both.
-- event_type is "@HANDLER:EVENT", and ordering_key begins with a hash of the handler. A row is deleted when it is delivered.
CREATE TABLE IF NOT EXISTS {deliveries} (
    id                 bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
    message_id         uuid         NOT NULL,
    replay             smallint     NOT NULL DEFAULT 0,
    event_type         text         COLLATE "C" NOT NULL,
    event_version      integer      NOT NULL,
    aggregate_type     text,
    aggregate_id       text,
    aggregate_version  bigint,
    ordering_key       text         COLLATE "C",
    ordered            smallint     NOT NULL DEFAULT 0,
    correlation_id     text,
    causation_id       uuid,
    occurred_at        timestamptz  NOT NULL,
    created_at         timestamptz  NOT NULL DEFAULT statement_timestamp(),
    give_up_at         timestamptz,
    payload_bytes      integer      NOT NULL DEFAULT 0,
    available_at       timestamptz  NOT NULL DEFAULT statement_timestamp(),
    turn_at            timestamptz  NOT NULL DEFAULT statement_timestamp(),
    crashes            smallint     NOT NULL DEFAULT 0,
    status             text         NOT NULL DEFAULT 'pending',
    attempts           integer      NOT NULL DEFAULT 0,
    claims             bigint       NOT NULL DEFAULT 0,
    claimed_by         text,
    lease_token        uuid,
    lease_expires_at   timestamptz,
    finished_at        timestamptz,
    error_class        text,
    last_error         text,
    failing_since      timestamptz,
    resolved_at        timestamptz,
    operated_by        text,
    operator_reason    text,
    handler_progress   json,
    headers            json         NOT NULL DEFAULT '{}',
    payload            json         NOT NULL,
    CONSTRAINT {name:outbox_deliveries_status} CHECK (
        CASE WHEN finished_at IS NULL THEN status IN ('pending', 'claimed') AND resolved_at IS NULL
             WHEN error_class IS NULL THEN status = 'dispatched'
             ELSE status = 'dead' END
        AND (status = 'claimed') = (lease_token IS NOT NULL)
        AND (status = 'claimed') = (lease_expires_at IS NOT NULL)),
    CONSTRAINT {name:outbox_deliveries_ordered} CHECK ((ordered = 0) = (ordering_key IS NULL)),
    CONSTRAINT {name:outbox_deliveries_message_id} UNIQUE (message_id, event_type, replay)
) WITH (
    fillfactor = 45,
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 10000,
    autovacuum_vacuum_cost_delay = 0,
    autovacuum_analyze_scale_factor = 0,
    autovacuum_analyze_threshold = 50000
);
CREATE INDEX IF NOT EXISTS {name:outbox_deliveries_live} ON {deliveries} (event_type, event_version, ordered, turn_at, id)
    WHERE finished_at IS NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_deliveries_live_key} ON {deliveries} (ordering_key, id)
    WHERE finished_at IS NULL AND ordering_key IS NOT NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_deliveries_unresolved} ON {deliveries} (ordering_key, id)
    WHERE finished_at IS NOT NULL AND error_class IS NOT NULL AND resolved_at IS NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_deliveries_failing} ON {deliveries} (failing_since)
    WHERE finished_at IS NULL AND failing_since IS NOT NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_deliveries_finished_at} ON {deliveries} (finished_at)
    WHERE finished_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_deliveries_resolved_at} ON {deliveries} (resolved_at)
    WHERE resolved_at IS NOT NULL;

-- The failures of deliveries.
CREATE TABLE IF NOT EXISTS {delivery_attempts} (
    id              bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    outbox_id       bigint       NOT NULL,
    message_id      uuid         NOT NULL,
    attempt         integer      NOT NULL,
    relay           text         NOT NULL,
    handler_id      text,
    error_class     text         NOT NULL,
    error           text         NOT NULL CHECK (char_length(error) <= 2000),
    fingerprint     bigint       NOT NULL,
    times           integer      NOT NULL DEFAULT 1,
    first_failed_at timestamptz  NOT NULL DEFAULT statement_timestamp(),
    failed_at       timestamptz  NOT NULL DEFAULT statement_timestamp()
);
CREATE UNIQUE INDEX IF NOT EXISTS {name:outbox_delivery_attempts_row} ON {delivery_attempts} (outbox_id, fingerprint);
CREATE INDEX IF NOT EXISTS {name:outbox_delivery_attempts_at} ON {delivery_attempts} (failed_at);
