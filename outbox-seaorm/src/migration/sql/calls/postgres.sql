-- The statements around a handler's own, as functions, because the server keeps their plans. They do the same as the text in
-- sql/handler.rs, which is sent if they are missing. Both run with the rights of their caller.

-- Notes the settings that decide whether and where later statements write.
CREATE OR REPLACE FUNCTION {index:outbox_begin_call}() RETURNS void LANGUAGE plpgsql AS $begin$
    DECLARE
        -- An assignment is faster than PERFORM.
        ignored text;
    BEGIN
        ignored := set_config('outbox.settings', CAST(json_build_object(
            'session_authorization', current_setting('session_authorization'),
            'role', current_setting('role'),
            'search_path', current_setting('search_path'),
            'statement_timeout', current_setting('statement_timeout'),
            'lock_timeout', current_setting('lock_timeout'),
            'default_transaction_read_only', current_setting('default_transaction_read_only')) AS text), true);
        IF CAST(current_setting('server_version_num') AS integer) >= 140000 AND version() LIKE '%linux%' THEN
            ignored := set_config('client_connection_check_interval', '1000', true);
        END IF;
    END $begin$;

-- Restores those settings, and adds `done` to the progress of a leased row. Returns whether it has changed the row.
--
-- It declines if the handler has changed `statement_timeout`, because that limit would still hold for this statement.
--
-- Later calls use its plan, so neither old statistics nor a handler's settings may keep that from using the index. A scan that a
-- trigger or policy needs then looks so costly that the server would compile it each time.
@both CREATE OR REPLACE FUNCTION {index:outbox_end_call}(row_id bigint, token uuid, handler text, done jsonb)
    RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off SET enable_indexscan = on SET jit = off AS $end$
    #variable_conflict use_variable
    DECLARE
        -- The handler may have created a temporary table with the name of this type.
        noted pg_catalog.text := current_setting('outbox.settings');
    BEGIN
        IF noted <> CAST(json_build_object(
            'session_authorization', current_setting('session_authorization'),
            'role', current_setting('role'),
            'search_path', current_setting('search_path'),
            'statement_timeout', current_setting('statement_timeout'),
            'lock_timeout', current_setting('lock_timeout'),
            'default_transaction_read_only', current_setting('default_transaction_read_only')) AS pg_catalog.text)
        THEN
            IF CAST(NULLIF(noted, '') AS json) ->> 'statement_timeout' IS DISTINCT FROM current_setting('statement_timeout') THEN
                RETURN FALSE;
            END IF;
            PERFORM FROM json_each_text(CAST(noted AS json))
              WHERE CASE WHEN value <> current_setting(key) THEN set_config(key, value, false) IS NULL END;
        END IF;
        UPDATE {outbox} AS o
           SET handler_progress = CAST(COALESCE(CAST(o.handler_progress AS jsonb), '{}') || done AS json)
         WHERE o.id = row_id AND o.lease_token = token AND o.handler_progress -> handler IS NULL;
        RETURN FOUND;
    END $end$;
