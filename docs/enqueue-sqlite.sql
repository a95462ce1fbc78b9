-- A view that stores each row inserted into it as an event, on SQLite; docs/transactions.md explains it.
-- If your tables have a prefix, add it to outbox and outbox_numbers. SQLite has one writer, so no key is locked.
CREATE VIEW IF NOT EXISTS outbox_enqueue
    (event_type, event_version, payload, message_id, aggregate_type, aggregate_id, ordering_key, numbered)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL WHERE FALSE;

CREATE TRIGGER IF NOT EXISTS outbox_enqueue_row INSTEAD OF INSERT ON outbox_enqueue
BEGIN
    SELECT CASE
        WHEN (length(NEW.event_type) <= 200 AND NEW.event_type GLOB '[a-z]*.*[a-z0-9]'
              AND NEW.event_type NOT GLOB '*[^a-z0-9.-]*' AND NEW.event_type NOT GLOB '*.[^a-z]*'
              AND NEW.event_type NOT GLOB '*-[.-]*'
              AND NOT (NEW.event_type GLOB '*[0-9]' AND rtrim(NEW.event_type, '0123456789') GLOB '*.v')) IS NOT TRUE
            THEN RAISE(ABORT, 'the event was not stored: its name is invalid; write it like orders.order-placed, without the version')
        WHEN (typeof(NEW.event_version) = 'integer' AND NEW.event_version BETWEEN 1 AND 65535) IS NOT TRUE
            THEN RAISE(ABORT, 'the event was not stored: its version must be between 1 and 65535')
        WHEN (typeof(NEW.payload) = 'text' AND length(CAST(NEW.payload AS BLOB)) <= 1048576 AND json_valid(NEW.payload)) IS NOT TRUE
            THEN RAISE(ABORT, 'the event was not stored: its payload must be JSON of at most 1048576 bytes')
        WHEN NEW.message_id IS NOT NULL AND (typeof(NEW.message_id) <> 'blob' OR length(NEW.message_id) <> 16)
            THEN RAISE(ABORT, 'the event was not stored: its message_id must be the 16 bytes of a UUID')
        WHEN (NEW.aggregate_type IS NULL) <> (NEW.aggregate_id IS NULL) OR (NEW.numbered AND NEW.aggregate_id IS NULL)
            THEN RAISE(ABORT, 'the event was not stored: pass both aggregate_type and aggregate_id')
        WHEN instr(NEW.ordering_key, '=') = 0
            THEN RAISE(ABORT, 'the event was not stored: write its ordering_key like customer_id=7, or pass an aggregate instead')
        WHEN length(CAST(NEW.aggregate_type AS BLOB)) > 100 OR length(CAST(NEW.aggregate_id AS BLOB)) > 255
             OR length(CAST(NEW.ordering_key AS BLOB)) > 400
            THEN RAISE(ABORT, 'the event was not stored: aggregate_type, aggregate_id and ordering_key have at most 100, 255 and 400 bytes')
        WHEN EXISTS (SELECT 1 FROM outbox WHERE message_id = NEW.message_id) THEN RAISE(IGNORE)
    END;
    INSERT INTO outbox_numbers (aggregate_key, last_number)
        SELECT NEW.aggregate_type || '/' || NEW.aggregate_id, 1 WHERE NEW.numbered
        ON CONFLICT (aggregate_key) DO UPDATE SET last_number = last_number + 1;
    INSERT INTO outbox (message_id, event_type, event_version, aggregate_type, aggregate_id, ordering_key, ordered,
        payload, payload_bytes, headers, occurred_at)
    VALUES (COALESCE(NEW.message_id, randomblob(16)), NEW.event_type, NEW.event_version, NEW.aggregate_type, NEW.aggregate_id,
        COALESCE(NEW.ordering_key, NEW.aggregate_type || '/' || NEW.aggregate_id),
        COALESCE(NEW.ordering_key, NEW.aggregate_id) IS NOT NULL, NEW.payload, length(CAST(NEW.payload AS BLOB)),
        COALESCE((SELECT '{"outbox-event-number":"' || last_number || '"}' FROM outbox_numbers
                   WHERE NEW.numbered AND aggregate_key = NEW.aggregate_type || '/' || NEW.aggregate_id), '{}'),
        strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now'));
END;
