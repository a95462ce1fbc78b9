//! The doctor's statements for MySQL and MariaDB.

use super::{BackendSql, Doctor, MySql, Sessions};

pub(crate) const DOCTOR: Doctor = Doctor {
    outboxes: "SELECT table_name AS name FROM information_schema.tables
         WHERE table_schema = DATABASE() AND table_name LIKE '%outbox_lanes' ORDER BY table_name LIMIT 5",
    indexes: "SELECT CAST(s.INDEX_NAME AS CHAR) AS name, CAST('' AS CHAR) AS definition,
            CAST(GROUP_CONCAT(s.COLUMN_NAME ORDER BY s.SEQ_IN_INDEX SEPARATOR ', ') AS CHAR) AS columns, TRUE AS is_valid
          FROM information_schema.STATISTICS AS s
         WHERE s.TABLE_SCHEMA = COALESCE(:schema, DATABASE()) AND s.TABLE_NAME = :bare
         GROUP BY s.INDEX_NAME",
    outbox_rows: "SELECT CAST(COALESCE(t.TABLE_ROWS, 0) AS SIGNED) AS n FROM information_schema.TABLES AS t
         WHERE t.TABLE_SCHEMA = COALESCE(:schema, DATABASE()) AND t.TABLE_NAME = :bare",
    create_aggregate_index: "CREATE INDEX {name:outbox_aggregate_id} ON {outbox} (aggregate_id, id)",
    backend: BackendSql::MySql(MySql {
        sessions: Sessions {
            strict_levels: &["SERIALIZABLE"],
            set_read_committed: "SET GLOBAL TRANSACTION ISOLATION LEVEL READ COMMITTED",
            // `trx_started` has the time zone of the server's machine, not that of the session.
            transactions: "SELECT CAST(t.trx_mysql_thread_id AS SIGNED) AS session, CAST('' AS CHAR) AS who, CAST(t.trx_state AS CHAR) AS state,
                    CAST(TIMESTAMPDIFF(SECOND, t.trx_started, CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', 'SYSTEM')) AS SIGNED) AS age
               FROM information_schema.INNODB_TRX AS t
              WHERE t.trx_mysql_thread_id <> CONNECTION_ID()
                AND TIMESTAMPDIFF(SECOND, t.trx_started, CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', 'SYSTEM')) >= :seconds
              ORDER BY t.trx_started
              LIMIT 20",
            // Only the performance schema shows the tables of a transaction.
            idle_with_locks: "SELECT CAST(p.ID AS SIGNED) AS session, CAST(CONCAT(p.USER, ' at ', p.HOST) AS CHAR) AS who,
                    CAST(p.TIME AS SIGNED) AS age
               FROM information_schema.INNODB_TRX AS t
               JOIN /*!80022 performance_schema.processlist */ /*M! information_schema.PROCESSLIST */ AS p ON p.ID = t.trx_mysql_thread_id
              WHERE p.DB = DATABASE() AND p.COMMAND = 'Sleep' AND p.TIME >= 1 AND t.trx_lock_structs > 0
              ORDER BY p.TIME DESC
              LIMIT 20",
            end_session: "KILL {}",
        },
        end_orphan: "`XA RECOVER`, then `XA COMMIT` or `XA ROLLBACK` of what it lists",
        free: "SELECT CAST(COALESCE(t.DATA_LENGTH + t.INDEX_LENGTH, 0) AS SIGNED) AS used,
                CAST(COALESCE(t.DATA_FREE, 0) AS SIGNED) AS free
              FROM information_schema.TABLES AS t
             WHERE t.TABLE_SCHEMA = COALESCE(:schema, DATABASE()) AND t.TABLE_NAME = :bare",
        shrink: "OPTIMIZE TABLE ",
    }),
};
