
-- An ordered claim in one round trip, if nothing is unusual. It follows the steps of store/claim_ordered.rs, and chooses the
-- same rows as `Selection`. It can't compute the lane of a key, so it locks all of them.
--
-- It declines, and changes nothing, if it meets a replay, a crash, a dead letter, a lock, or a row that has to lose its turn.
-- Then it returns one row without an id, as it does if the oldest rows are all behind claimed ones.
@both CREATE OR REPLACE FUNCTION {index:outbox_claim}(
    routes json, since timestamptz, moment timestamptz, recent timestamptz, window_rows integer, max_rows integer,
    max_event_rows integer, max_bytes bigint, max_run integer, relay text, token uuid, lease_ends timestamptz
    ) RETURNS TABLE (
    id bigint, message_id uuid, event_type text, event_version integer, aggregate_type text, aggregate_id text,
    aggregate_version bigint, ordering_key text, payload text, headers text, correlation_id text, causation_id uuid,
    occurred_at timestamptz, attempts integer, claims bigint, crashes smallint, turn_at timestamptz, handler_progress text,
    replay smallint, time_left double precision, relays_version text, oldest timestamptz, is_declined boolean
    ) LANGUAGE plpgsql
    SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $claim$
    #variable_conflict use_column
    DECLARE
        due_types text[];
        due_versions integer[];
        places jsonb;
        newest timestamptz := moment;
        seen integer;
        keys text[];
        heads bigint[];
        run integer;
        next record;
        of_key bigint := 0;
        in_run integer;
        of_event integer[] := array_fill(0, ARRAY[json_array_length(routes)]);
        bytes bigint := 0;
        taken bigint[] := '{}';
        turnless bigint[] := '{}';
    BEGIN
        SELECT array_agg(r.event_type) FILTER (WHERE head.id IS NOT NULL), array_agg(r.event_version) FILTER (WHERE head.id IS NOT NULL),
               jsonb_object_agg(r.event_type || ' ' || r.event_version, r.n + 1)
          INTO due_types, due_versions, places
          FROM json_to_recordset(routes) AS r (n integer, event_type text, event_version integer)
          LEFT JOIN LATERAL (
            SELECT id FROM {outbox}
             WHERE finished_at IS NULL AND event_type = r.event_type AND event_version = r.event_version AND ordered = 1
               AND turn_at >= since AND turn_at <= moment AND (lease_token IS NULL OR lease_expires_at <= moment)
             ORDER BY turn_at, id LIMIT 1) AS head ON TRUE;
        IF due_types IS NULL THEN
            RETURN;
        END IF;
        -- A few rows of each event show where the window ends at the latest. Otherwise each would be read for a whole one.
        IF cardinality(due_types) > 3 THEN
            newest := COALESCE((
                SELECT o.turn_at FROM unnest(due_types, due_versions) AS r (name, version)
                 CROSS JOIN LATERAL (
                    SELECT turn_at FROM {outbox}
                     WHERE finished_at IS NULL AND event_type = r.name AND event_version = r.version AND ordered = 1
                       AND turn_at >= since AND turn_at <= moment AND (lease_token IS NULL OR lease_expires_at <= moment)
                     ORDER BY turn_at, id LIMIT window_rows * 3 / 2 / cardinality(due_types) + 1) AS o
                 ORDER BY o.turn_at OFFSET window_rows - 1 LIMIT 1), moment);
        END IF;
        WITH queue AS (
            SELECT o.*, row_number() OVER (ORDER BY o.turn_at, o.id) AS place FROM (
                SELECT o.* FROM unnest(due_types, due_versions) AS r (name, version)
                 CROSS JOIN LATERAL (
                    SELECT id, ordering_key, turn_at, replay > 0 OR lease_token IS NOT NULL AS is_unusual FROM {outbox}
                     WHERE finished_at IS NULL AND event_type = r.name AND event_version = r.version AND ordered = 1
                       AND turn_at >= since AND turn_at <= newest AND (lease_token IS NULL OR lease_expires_at <= moment)
                     ORDER BY turn_at, id LIMIT window_rows) AS o
                 ORDER BY o.turn_at, o.id LIMIT window_rows) AS o),
        found AS (
            SELECT ordering_key AS k, count(*) AS rows, min(turn_at) AS turn_at, bool_or(is_unusual) AS is_unusual,
                   min(ARRAY[place, id]) AS first
              FROM queue GROUP BY ordering_key)
        SELECT sum(f.rows), min(f.turn_at),
               bool_or(f.is_unusual OR NOT COALESCE(
                   h.id = f.first[2] OR h.lease_expires_at > recent OR (h.lease_expires_at IS NOT NULL AND f.rows = 1), FALSE)),
               (array_agg(f.k ORDER BY f.first[1]) FILTER (WHERE h.id = f.first[2]))[1:max_rows],
               (array_agg(h.id ORDER BY f.first[1]) FILTER (WHERE h.id = f.first[2]))[1:max_rows]
          INTO seen, oldest, is_declined, keys, heads
          FROM found AS f
          LEFT JOIN LATERAL (
            SELECT id, lease_expires_at FROM {outbox}
             WHERE finished_at IS NULL AND replay = 0 AND ordering_key >= f.k AND ordering_key <= f.k
             ORDER BY ordering_key, id LIMIT 1) AS h ON TRUE;
        IF is_declined OR keys IS NULL THEN
            -- Keys can be hidden behind a full window.
            is_declined := COALESCE(is_declined OR seen >= window_rows, FALSE);
            RETURN NEXT;
            RETURN;
        END IF;
        LOCK TABLE {lanes} IN EXCLUSIVE MODE NOWAIT;
        run := LEAST((max_rows - 1) / cardinality(keys) + 1, max_run);
        FOR next IN
            SELECT r.n, r.head, o.* FROM unnest(keys, heads) WITH ORDINALITY AS r (k, head, n)
              LEFT JOIN LATERAL (
                SELECT id, payload_bytes, CAST(places ->> (event_type || ' ' || event_version) AS integer) AS event,
                       lease_token IS NOT NULL OR crashes > 0 AS is_unusual, available_at <= moment AS is_due,
                       turn_at > moment AND turn_at > available_at AS lacks_turn
                  FROM {outbox}
                 WHERE finished_at IS NULL AND replay = 0 AND ordering_key >= r.k AND ordering_key <= r.k
                 ORDER BY ordering_key, id LIMIT run + 1 FOR UPDATE NOWAIT) AS o ON TRUE
             ORDER BY r.n, o.id
        LOOP
            IF next.is_unusual OR (next.n <> of_key AND (next.id = next.head AND next.is_due) IS NOT TRUE) THEN
                RAISE lock_not_available;
            ELSIF next.n <> of_key THEN
                of_key := next.n;
                in_run := 0;
            END IF;
            IF in_run < run AND next.is_due AND cardinality(taken) < max_rows AND of_event[next.event] < max_event_rows
               AND bytes < max_bytes THEN
                taken := taken || next.id;
                in_run := in_run + 1;
                of_event[next.event] := of_event[next.event] + 1;
                bytes := bytes + next.payload_bytes;
            ELSIF in_run IS NOT NULL THEN
                -- The run ends here, and this row gets the turn.
                in_run := NULL;
                IF next.lacks_turn THEN
                    turnless := turnless || next.id;
                END IF;
            END IF;
        END LOOP;
        -- After the locks, because a row that has died meanwhile was skipped.
        IF cardinality(taken) = 0 OR EXISTS (
            SELECT FROM unnest(keys) AS r (k) CROSS JOIN LATERAL (
                SELECT FROM {outbox}
                 WHERE finished_at IS NOT NULL AND error_class IS NOT NULL AND resolved_at IS NULL
                   AND ordering_key >= r.k AND ordering_key <= r.k
                 ORDER BY ordering_key, id LIMIT 1) AS dead) THEN
            RAISE lock_not_available;
        END IF;
        -- The server commits after it has sent the rows. If they fill the socket of a relay that has vanished, it keeps the locks.
        IF cardinality(taken) > 1 OR bytes > 8000 THEN
            PERFORM set_config('tcp_user_timeout', '15s', TRUE);
        END IF;
        IF cardinality(turnless) > 0 THEN
            UPDATE {outbox} SET turn_at = GREATEST(available_at, moment) WHERE id = ANY(turnless);
        END IF;
        RETURN QUERY UPDATE {outbox}
           SET status = 'claimed', attempts = attempts + 1, claims = claims + 1, claimed_by = relay, lease_token = token,
               lease_expires_at = lease_ends, turn_at = LEAST(turn_at, moment)
         WHERE id = ANY(taken)
        RETURNING id, message_id, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, ordering_key,
            CAST(payload AS text), CAST(headers AS text), correlation_id, causation_id, occurred_at, attempts, claims, crashes,
            turn_at, CAST(handler_progress AS text), replay, CAST(EXTRACT(EPOCH FROM give_up_at - moment) AS double precision),
            (SELECT CAST(value AS text) FROM {control} WHERE kind = 'version' AND name = 'relays'), oldest, FALSE;
    -- Also frees the locks.
    EXCEPTION WHEN lock_not_available THEN
        is_declined := TRUE;
        RETURN NEXT;
    END $claim$;
