-- The calls of handlers whose effects mustn't repeat, with their receipts.
CREATE TABLE IF NOT EXISTS {effects} (
    message_id  BINARY(16)    NOT NULL,
    handler_id  VARCHAR(200)  NOT NULL,
    state       VARCHAR(32)   NOT NULL,
    token       BINARY(16)    NOT NULL,
    replay      INT           NOT NULL,
    receipt     VARCHAR(2000),
    started_at  DATETIME(6)   NOT NULL,
    PRIMARY KEY (message_id, handler_id),
    KEY {name:outbox_effects_started_at} (started_at)
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;

-- The last number of each aggregate that numbers its events. As text, keys that differ in their last spaces would be equal.
CREATE TABLE IF NOT EXISTS {numbers} (
    aggregate_key  VARBINARY(400)  NOT NULL PRIMARY KEY,
    last_number    BIGINT          NOT NULL
) ENGINE = InnoDB DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
