-- A procedure that stores an event on MariaDB and MySQL; docs/transactions.md explains it. Run this script once.
-- If your tables have a prefix, add it to outbox, outbox_keys and outbox_numbers.
DELIMITER //
CREATE PROCEDURE outbox_enqueue(
    p_event_type TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    p_event_version INT,
    p_payload LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    p_message_id TEXT CHARACTER SET ascii,
    p_aggregate_type TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    p_aggregate_id TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    p_ordering_key TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    p_numbered BOOLEAN
) SQL SECURITY INVOKER
BEGIN
    DECLARE v_id BLOB DEFAULT UNHEX(REPLACE(COALESCE(p_message_id, UUID()), '-', ''));
    DECLARE v_counter TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT CONCAT(p_aggregate_type, '/', p_aggregate_id);
    DECLARE v_key TEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT COALESCE(p_ordering_key, v_counter);
    DECLARE v_number BIGINT;
    DECLARE v_problem VARCHAR(128) DEFAULT CASE
        WHEN (LENGTH(p_event_type) <= 200 AND p_event_type NOT REGEXP '[^a-z0-9.-]|[.]v[0-9]+$'
              AND p_event_type REGEXP '^[a-z][a-z0-9]*(-[a-z0-9]+)*([.][a-z][a-z0-9]*(-[a-z0-9]+)*)+$') IS NOT TRUE
            THEN 'the event was not stored: its name is invalid; write it like orders.order-placed, without the version'
        WHEN (p_event_version BETWEEN 1 AND 65535) IS NOT TRUE
            THEN 'the event was not stored: its version must be between 1 and 65535'
        WHEN (LENGTH(p_payload) <= 1048576 AND JSON_VALID(p_payload)) IS NOT TRUE
            THEN 'the event was not stored: its payload must be JSON of at most 1048576 bytes'
        WHEN (LENGTH(v_id) = 16) IS NOT TRUE THEN 'the event was not stored: its message_id must be a UUID'
        WHEN (p_aggregate_type IS NULL) <> (p_aggregate_id IS NULL) OR (p_numbered AND v_counter IS NULL)
            THEN 'the event was not stored: pass both aggregate_type and aggregate_id'
        WHEN INSTR(p_ordering_key, '=') = 0
            THEN 'the event was not stored: write its ordering_key like customer_id=7, or pass an aggregate instead'
        WHEN LENGTH(p_aggregate_type) > 100 OR LENGTH(p_aggregate_id) > 255 OR LENGTH(v_key) > 400
            THEN 'the event was not stored: aggregate_type, aggregate_id and ordering_key have at most 100, 255 and 400 bytes'
    END;
    IF v_problem IS NOT NULL THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = v_problem;
    END IF;
    -- The lock of the key makes ids follow the order of the commits.
    IF v_key IS NOT NULL THEN
        INSERT INTO outbox_keys (ordering_key) VALUES (v_key) ON DUPLICATE KEY UPDATE locked_at = UTC_TIMESTAMP(6);
    END IF;
    IF p_numbered THEN
        INSERT INTO outbox_numbers (aggregate_key, last_number) VALUES (v_counter, 1)
            ON DUPLICATE KEY UPDATE last_number = last_number + 1;
        SELECT last_number INTO v_number FROM outbox_numbers WHERE aggregate_key = CAST(v_counter AS BINARY);
    END IF;
    BEGIN
        -- The id is stored already.
        DECLARE EXIT HANDLER FOR 1062 IF p_numbered THEN
            UPDATE outbox_numbers SET last_number = last_number - 1 WHERE aggregate_key = CAST(v_counter AS BINARY);
        END IF;
        INSERT INTO outbox (message_id, event_type, event_version, aggregate_type, aggregate_id, ordering_key, ordered,
            payload, payload_bytes, headers, occurred_at)
        VALUES (v_id, p_event_type, p_event_version, p_aggregate_type, p_aggregate_id, v_key, v_key IS NOT NULL,
            p_payload, LENGTH(p_payload), COALESCE(CONCAT('{"outbox-event-number":"', v_number, '"}'), '{}'), UTC_TIMESTAMP(6));
    END;
END//
DELIMITER ;
