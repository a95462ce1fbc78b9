CREATE TABLE IF NOT EXISTS {qualified:outbox} (
    id                 bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
    message_id         uuid         NOT NULL CONSTRAINT {name:outbox_message_id} UNIQUE,
    event_type         text         COLLATE "C" NOT NULL,
    event_version      integer      NOT NULL CHECK (event_version BETWEEN 1 AND 65535),
    aggregate_type     text,
    aggregate_id       text,
    aggregate_version  bigint,
    ordering_key       text         COLLATE "C",
    lane               smallint     CHECK (lane BETWEEN 0 AND 255),
    payload            json         NOT NULL,
    headers            json         NOT NULL DEFAULT '{}',
    correlation_id     text,
    causation_id       uuid,
    status             text         NOT NULL DEFAULT 'pending',
    attempts           integer      NOT NULL DEFAULT 0 CHECK (attempts >= 0),
    claims             bigint       NOT NULL DEFAULT 0 CHECK (claims >= 0),
    available_at       timestamptz  NOT NULL DEFAULT statement_timestamp(),
    claimed_by         text,
    lease_token        uuid,
    lease_expires_at   timestamptz,
    isolated           boolean      NOT NULL DEFAULT false,
    occurred_at        timestamptz  NOT NULL,
    created_at         timestamptz  NOT NULL DEFAULT statement_timestamp(),
    finished_at        timestamptz,
    completed_handlers json,
    last_error         text         CHECK (char_length(last_error) <= 2000),
    error_class        text,
    replay_of          bigint,
    replayed_by        text,
    replay_reason      text,
    resolved_at        timestamptz,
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
) WITH (
    fillfactor = 50,
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 10000,
    autovacuum_vacuum_cost_delay = 0,
    autovacuum_analyze_scale_factor = 0,
    autovacuum_analyze_threshold = 50000
);
CREATE INDEX IF NOT EXISTS {name:outbox_live} ON {qualified:outbox} (event_type, event_version, lane, available_at, id)
    WHERE finished_at IS NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_live_key} ON {qualified:outbox} (ordering_key, id)
    WHERE finished_at IS NULL AND ordering_key IS NOT NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_live_replay} ON {qualified:outbox} (id)
    WHERE finished_at IS NULL AND replay_of IS NOT NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_unresolved} ON {qualified:outbox} (ordering_key, id)
    WHERE finished_at IS NOT NULL AND error_class IS NOT NULL AND resolved_at IS NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_finished_at} ON {qualified:outbox} (finished_at)
    WHERE finished_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS {name:outbox_resolved_at} ON {qualified:outbox} (resolved_at)
    WHERE resolved_at IS NOT NULL;
CREATE UNIQUE INDEX IF NOT EXISTS {name:outbox_replay_of} ON {qualified:outbox} (replay_of)
    WHERE replay_of IS NOT NULL;
CREATE TABLE IF NOT EXISTS {qualified:outbox_attempts} (
    id          bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    outbox_id   bigint       NOT NULL,
    message_id  uuid         NOT NULL,
    attempt     integer      NOT NULL,
    relay       text         NOT NULL,
    handler_id  text,
    error_class text         NOT NULL,
    error       text         NOT NULL CHECK (char_length(error) <= 2000),
    failed_at   timestamptz  NOT NULL DEFAULT statement_timestamp()
);
CREATE INDEX IF NOT EXISTS {name:outbox_attempts_row} ON {qualified:outbox_attempts} (outbox_id, id);
CREATE INDEX IF NOT EXISTS {name:outbox_attempts_failed_at} ON {qualified:outbox_attempts} (failed_at);
CREATE TABLE IF NOT EXISTS {qualified:inbox} (
    consumer     text         NOT NULL,
    message_id   uuid         NOT NULL,
    consumed_at  timestamptz  NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (consumer, message_id)
);
CREATE INDEX IF NOT EXISTS {name:inbox_consumed_at} ON {qualified:inbox} (consumed_at);
CREATE TABLE IF NOT EXISTS {qualified:outbox_keys} (
    ordering_key text         NOT NULL PRIMARY KEY,
    locked_at    timestamptz  NOT NULL DEFAULT statement_timestamp()
);
CREATE INDEX IF NOT EXISTS {name:outbox_keys_locked_at} ON {qualified:outbox_keys} (locked_at);
CREATE TABLE IF NOT EXISTS {qualified:outbox_lanes} (
    lane smallint NOT NULL PRIMARY KEY CHECK (lane BETWEEN 0 AND 255)
);
INSERT INTO {qualified:outbox_lanes} (lane) SELECT lane FROM generate_series(0, 255) AS lane ON CONFLICT (lane) DO NOTHING;
CREATE TABLE IF NOT EXISTS {qualified:outbox_control} (
    kind        text         NOT NULL,
    name        text         NOT NULL,
    value       json,
    set_by      text,
    reason      text,
    updated_at  timestamptz  NOT NULL DEFAULT statement_timestamp(),
    expires_at  timestamptz,
    PRIMARY KEY (kind, name)
);
INSERT INTO {qualified:outbox_control} (kind, name) VALUES ('lock', 'purge') ON CONFLICT (kind, name) DO NOTHING;
