-- What a relay would otherwise ask after an ordered claim: whether unordered and ordered rows are due, and which of the claimed keys
-- have open deliveries. `queues` has the prefixes of the handlers' keys.
--
-- It is called in the statement of the claim. Only a function sees what was committed since that statement began, such as the
-- hand-over of a key's previous row.
CREATE OR REPLACE FUNCTION {index:outbox_claim_report}(routes json, since timestamptz, moment timestamptz, queues json, keys text[])
    RETURNS json LANGUAGE plpgsql
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan AS $report$
    BEGIN
        RETURN json_build_array(
            ARRAY(
                SELECT EXISTS (
                    SELECT FROM json_to_recordset(routes) AS r (event_type text, event_version integer)
                     CROSS JOIN LATERAL (
                        SELECT FROM {outbox}
                         WHERE finished_at IS NULL AND event_type = r.event_type AND event_version = r.event_version
                           AND ordered = kind AND turn_at >= since AND turn_at <= moment AND lease_token IS NULL
                         ORDER BY turn_at, id LIMIT 1) AS due)
                  FROM generate_series(0, 1) AS kind),
            ARRAY(
                SELECT r.k
                  FROM (SELECT queue || key AS k FROM json_array_elements_text(queues) AS queue, unnest(keys) AS key) AS r
                 WHERE COALESCE(
                    (SELECT id FROM {deliveries}
                      WHERE finished_at IS NULL AND ordering_key >= r.k AND ordering_key <= r.k
                      ORDER BY ordering_key, id LIMIT 1),
                    (SELECT id FROM {deliveries}
                      WHERE finished_at IS NOT NULL AND error_class IS NOT NULL AND resolved_at IS NULL
                        AND ordering_key >= r.k AND ordering_key <= r.k
                      ORDER BY ordering_key, id LIMIT 1)) IS NOT NULL));
    END $report$;
