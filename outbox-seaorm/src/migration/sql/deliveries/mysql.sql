-- Events that were handed over to single handlers. The columns are those of the outbox, so the same statements serve both.
-- event_type is "@HANDLER:EVENT", and ordering_key begins with a hash of the handler. A row is deleted when it is delivered.
CREATE TABLE IF NOT EXISTS {deliveries} (
    id                 BIGINT       NOT NULL AUTO_INCREMENT PRIMARY KEY,
    message_id         BINARY(16)   NOT NULL,
    replay             SMALLINT     NOT NULL DEFAULT 0,
    event_type         VARCHAR(402) NOT NULL,
    event_version      INT          NOT NULL,
    aggregate_type     VARCHAR(100),
    aggregate_id       VARCHAR(255),
    aggregate_version  BIGINT,
    ordering_key       VARCHAR(418),
    ordered            SMALLINT     NOT NULL DEFAULT 0,
    correlation_id     VARCHAR(200),
    causation_id       BINARY(16),
    occurred_at        DATETIME(6)  NOT NULL,
    created_at         DATETIME(6)  NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    give_up_at         DATETIME(6),
    payload_bytes      INT          NOT NULL DEFAULT 0,
    available_at       DATETIME(6)  NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    turn_at            DATETIME(6)  NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    crashes            SMALLINT     NOT NULL DEFAULT 0,
    status             VARCHAR(10)  NOT NULL DEFAULT 'pending',
    attempts           INT          NOT NULL DEFAULT 0,
    claims             BIGINT       NOT NULL DEFAULT 0,
    claimed_by         VARCHAR(200),
    lease_token        BINARY(16),
    lease_expires_at   DATETIME(6),
    finished_at        DATETIME(6),
    error_class        VARCHAR(32),
    last_error         VARCHAR(2000),
    failing_since      DATETIME(6),
    resolved_at        DATETIME(6),
    operated_by        VARCHAR(200),
    operator_reason    VARCHAR(2000),
    handler_progress   LONGTEXT,
    headers            LONGTEXT     NOT NULL,
    payload            LONGTEXT     NOT NULL,
    problem            TINYINT      AS (CASE WHEN finished_at IS NULL THEN CASE WHEN failing_since IS NOT NULL THEN 2 END
                                             WHEN error_class IS NOT NULL AND resolved_at IS NULL THEN 1 END) STORED,
    CONSTRAINT {name:outbox_deliveries_status} CHECK (1 =
        CASE WHEN finished_at IS NULL THEN status IN ('pending', 'claimed') AND resolved_at IS NULL
             WHEN error_class IS NULL THEN status = 'dispatched'
             ELSE status = 'dead' END),
    CONSTRAINT {name:outbox_deliveries_lease} CHECK (1 =
        CASE WHEN status = 'claimed' THEN lease_token IS NOT NULL AND lease_expires_at IS NOT NULL
             ELSE lease_token IS NULL AND lease_expires_at IS NULL END),
    CONSTRAINT {name:outbox_deliveries_ordered} CHECK ((ordered = 0) = (ordering_key IS NULL)),
    UNIQUE KEY {name:outbox_deliveries_message_id} (message_id, event_type, replay),
    KEY {name:outbox_deliveries_live} (finished_at, event_type, event_version, ordered, turn_at, id),
    KEY {name:outbox_deliveries_live_key} (finished_at, ordering_key, id),
    KEY {name:outbox_deliveries_problem} (problem, ordering_key, id),
    KEY {name:outbox_deliveries_resolved_at} (resolved_at)
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;

-- The failures of deliveries.
CREATE TABLE IF NOT EXISTS {delivery_attempts} (
    id              BIGINT        NOT NULL AUTO_INCREMENT PRIMARY KEY,
    outbox_id       BIGINT        NOT NULL,
    message_id      BINARY(16)    NOT NULL,
    attempt         INT           NOT NULL,
    relay           VARCHAR(200)  NOT NULL,
    handler_id      VARCHAR(200),
    error_class     VARCHAR(32)   NOT NULL,
    error           VARCHAR(2000) NOT NULL,
    fingerprint     BIGINT        NOT NULL,
    times           INT           NOT NULL DEFAULT 1,
    first_failed_at DATETIME(6)   NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    failed_at       DATETIME(6)   NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    UNIQUE KEY {name:outbox_delivery_attempts_row} (outbox_id, fingerprint),
    KEY {name:outbox_delivery_attempts_at} (failed_at)
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
