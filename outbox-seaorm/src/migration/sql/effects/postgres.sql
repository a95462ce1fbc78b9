-- The calls of handlers whose effects mustn't repeat, with their receipts.
CREATE TABLE IF NOT EXISTS {effects} (
    message_id  uuid         NOT NULL,
    handler_id  text         NOT NULL,
    state       text         NOT NULL,
    token       uuid         NOT NULL,
    replay      integer      NOT NULL,
    receipt     text,
    started_at  timestamptz  NOT NULL,
    PRIMARY KEY (message_id, handler_id)
);
CREATE INDEX IF NOT EXISTS {name:outbox_effects_started_at} ON {effects} (started_at);

-- The last number of each aggregate that numbers its events.
CREATE TABLE IF NOT EXISTS {numbers} (
    aggregate_key  text    NOT NULL PRIMARY KEY,
    last_number    bigint  NOT NULL
);

-- Stores an event for a trigger, or for a program in another language. Returns whether its id was new.
-- It runs with the rights of its caller. `payload` can be text, json or jsonb.
CREATE OR REPLACE FUNCTION {index:outbox_enqueue}(
    event_type text, event_version integer, payload anycompatible, message_id uuid DEFAULT NULL,
    aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL, ordering_key text DEFAULT NULL,
    headers jsonb DEFAULT NULL, correlation_id text DEFAULT NULL, numbered boolean DEFAULT FALSE
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT AS $enqueue$
    #variable_conflict use_column
    DECLARE
        body json := CAST(CAST(payload AS text) AS json);
        bytes integer := octet_length(CAST(body AS text));
        all_headers jsonb := COALESCE(headers, '{}');
        counter text := aggregate_type || '/' || aggregate_id;
        sort_key text := COALESCE(ordering_key, counter);
        new_id uuid := COALESCE(message_id, gen_random_uuid());
        problem text;
        taken bigint;
    BEGIN
        problem := CASE
            WHEN (length(event_type) <= 200 AND event_type !~ '[.]v[0-9]+$'
                  AND event_type COLLATE "C" ~ '^[a-z][a-z0-9]*(-[a-z0-9]+)*([.][a-z][a-z0-9]*(-[a-z0-9]+)*)+$') IS NOT TRUE
                THEN 'its name is invalid; write it like orders.order-placed, without the version'
            WHEN (event_version BETWEEN 1 AND 65535) IS NOT TRUE THEN 'its version must be between 1 and 65535'
            WHEN body IS NULL THEN 'its payload is NULL; pass JSON'
            WHEN bytes > 1048576 THEN format('its payload has %s bytes, and the limit is 1048576', bytes)
            WHEN (aggregate_type IS NULL) <> (aggregate_id IS NULL) OR (numbered AND counter IS NULL)
                THEN 'pass both aggregate_type and aggregate_id'
            WHEN strpos(ordering_key, '=') = 0 THEN 'write its ordering_key like customer_id=7, or pass an aggregate instead'
            WHEN octet_length(aggregate_type) > 100 OR octet_length(aggregate_id) > 255 OR octet_length(sort_key) > 400
                 OR octet_length(correlation_id) > 200
                THEN 'aggregate_type, aggregate_id, ordering_key and correlation_id have at most 100, 255, 400 and 200 bytes'
            WHEN jsonb_typeof(all_headers) <> 'object' OR octet_length(CAST(all_headers AS text)) > 65000
                 OR jsonb_path_exists(all_headers, 'strict $.* ? (@.type() != "string")', silent => TRUE)
                THEN 'its headers must be a JSON object of strings, with at most 65000 bytes'
        END;
        IF problem IS NOT NULL THEN
            RAISE EXCEPTION 'event % was not stored: %', quote_nullable(left(event_type, 200)), problem
                USING ERRCODE = 'invalid_parameter_value';
        END IF;
        -- The lock of the key makes ids follow the order of the commits.
        IF sort_key IS NOT NULL THEN
            INSERT INTO {keys} AS k (ordering_key) VALUES (sort_key)
            ON CONFLICT (ordering_key) DO UPDATE SET locked_at = statement_timestamp()
            WHERE k.locked_at < statement_timestamp() - interval '12 hours';
        END IF;
        IF numbered THEN
            INSERT INTO {numbers} AS n (aggregate_key, last_number) VALUES (counter, 1)
            ON CONFLICT (aggregate_key) DO UPDATE SET last_number = n.last_number + 1 RETURNING last_number INTO taken;
            all_headers := all_headers || jsonb_build_object('outbox-event-number', CAST(taken AS text));
        END IF;
        INSERT INTO {outbox} (message_id, event_type, event_version, aggregate_type, aggregate_id, ordering_key, ordered,
            payload, payload_bytes, headers, correlation_id, occurred_at)
        VALUES (new_id, event_type, event_version, aggregate_type, aggregate_id, sort_key, CAST(sort_key IS NOT NULL AS integer),
            body, bytes, CAST(all_headers AS json), correlation_id, clock_timestamp())
        ON CONFLICT (message_id, replay) DO NOTHING;
        IF FOUND THEN
            RETURN TRUE;
        END IF;
        IF numbered THEN
            UPDATE {numbers} SET last_number = last_number - 1 WHERE aggregate_key = counter;
        END IF;
        RETURN FALSE;
    END $enqueue$;
