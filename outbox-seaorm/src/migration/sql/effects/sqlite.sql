-- The calls of handlers whose effects mustn't repeat, with their receipts.
CREATE TABLE IF NOT EXISTS {effects} (
    message_id  BLOB     NOT NULL,
    handler_id  TEXT     NOT NULL,
    state       TEXT     NOT NULL,
    token       BLOB     NOT NULL,
    replay      INTEGER  NOT NULL,
    receipt     TEXT,
    started_at  TEXT     NOT NULL,
    PRIMARY KEY (message_id, handler_id)
);
CREATE INDEX IF NOT EXISTS {index:outbox_effects_started_at} ON {bare:effects} (started_at);

-- The last number of each aggregate that numbers its events.
CREATE TABLE IF NOT EXISTS {numbers} (
    aggregate_key  TEXT    NOT NULL PRIMARY KEY,
    last_number    BIGINT  NOT NULL
);
