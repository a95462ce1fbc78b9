//! The doctor's statements for PostgreSQL.

use super::{BackendSql, Doctor, Postgres, Sessions};

pub(crate) const DOCTOR: Doctor = Doctor {
    outboxes: "SELECT CAST(tablename AS text) AS name FROM pg_tables
         WHERE schemaname = ANY(current_schemas(FALSE)) AND tablename LIKE '%outbox_lanes' ORDER BY tablename LIMIT 5",
    indexes: "SELECT CAST(c.relname AS text) AS name, i.indisvalid AND i.indisready AS is_valid,
            pg_get_indexdef(i.indexrelid) AS definition,
            (SELECT string_agg(CAST(a.attname AS text), ', ' ORDER BY k.n)
               FROM unnest(CAST(i.indkey AS smallint[])) WITH ORDINALITY AS k (attnum, n)
               JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = k.attnum
              WHERE k.n <= i.indnkeyatts) AS columns
          FROM pg_index AS i
          JOIN pg_class AS c ON c.oid = i.indexrelid
         WHERE i.indrelid = to_regclass(:table)",
    outbox_rows: "SELECT CAST(reltuples AS bigint) AS n FROM pg_class WHERE oid = to_regclass(:table)",
    create_aggregate_index: "CREATE INDEX CONCURRENTLY {name:outbox_aggregate_id} ON {outbox} (aggregate_id, id)",
    backend: BackendSql::Postgres(Postgres {
        sessions: Sessions {
            strict_levels: &["REPEATABLE READ", "SERIALIZABLE"],
            set_read_committed: "ALTER ROLE CURRENT_USER SET default_transaction_isolation = 'read committed'",
            transactions: "SELECT CAST(pid AS bigint) AS session, CAST(usename AS text) AS who, state,
                    CAST(EXTRACT(EPOCH FROM statement_timestamp() - xact_start) AS bigint) AS age
               FROM pg_stat_activity
              WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend'
                AND (backend_xid IS NOT NULL OR backend_xmin IS NOT NULL)
                AND xact_start <= statement_timestamp() - make_interval(secs => CAST(:seconds AS bigint))
              ORDER BY xact_start
              LIMIT 20",
            idle_with_locks: "SELECT CAST(a.pid AS bigint) AS session, concat_ws(' at ', a.usename, host(a.client_addr)) AS who,
                    CAST(EXTRACT(EPOCH FROM statement_timestamp() - a.state_change) AS bigint) AS age
               FROM pg_stat_activity AS a
              WHERE a.datname = current_database() AND a.state = 'idle in transaction' AND a.backend_xid IS NOT NULL
                AND a.state_change <= statement_timestamp() - interval '1 second'
                AND EXISTS (SELECT 1 FROM pg_locks AS l WHERE l.pid = a.pid AND l.mode <> 'AccessShareLock'
                               AND l.relation IN (to_regclass(:table), to_regclass(:deliveries), to_regclass(:lanes)))
              ORDER BY a.state_change
              LIMIT 20",
            end_session: "SELECT pg_terminate_backend({})",
        },
        sees_all: "SELECT pg_has_role(current_user, 'pg_read_all_stats', 'USAGE') AS sees_all",
        prepared: "SELECT gid AS name, CAST(EXTRACT(EPOCH FROM statement_timestamp() - prepared) AS bigint) AS age
               FROM pg_prepared_xacts
              WHERE database = current_database()
                AND prepared <= statement_timestamp() - make_interval(secs => CAST(:seconds AS bigint))
              ORDER BY prepared
              LIMIT 20",
        end_prepared: "`COMMIT PREPARED {}` or `ROLLBACK PREPARED {}`",
        slots: "SELECT CAST(slot_name AS text) AS name, active AS has_reader, bytes,
                    (xmin IS NOT NULL OR catalog_xmin IS NOT NULL) AS holds_rows
               FROM pg_replication_slots
              CROSS JOIN LATERAL (SELECT CAST(COALESCE(pg_wal_lsn_diff(
                    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END,
                    restart_lsn), 0) AS bigint) AS bytes) AS log
              WHERE (bytes > :bytes OR NOT active)
                AND (restart_lsn IS NOT NULL OR xmin IS NOT NULL OR catalog_xmin IS NOT NULL)
                AND (database IS NULL OR database = current_database())
              ORDER BY slot_name
              LIMIT 20",
        drop_slot: "SELECT pg_drop_replication_slot({})",
        versions: "SELECT n_live_tup AS live, n_dead_tup AS dead, GREATEST(last_vacuum, last_autovacuum) AS cleaned
               FROM pg_stat_user_tables WHERE relid = to_regclass(:table)",
        vacuum: "VACUUM (VERBOSE, ANALYZE) ",
        index_size: "SELECT pg_relation_size(c.oid) AS bytes, CAST(GREATEST(c.reltuples, 0) AS bigint) AS n
               FROM pg_class AS c WHERE c.oid = to_regclass(:index)",
        create_online: (" INDEX IF NOT EXISTS ", " INDEX CONCURRENTLY IF NOT EXISTS "),
        rebuild: "REINDEX INDEX CONCURRENTLY ",
        drop_online: "DROP INDEX CONCURRENTLY ",
    }),
};
