//! The doctor's statements for SQLite.

use super::{BackendSql, Doctor, Sqlite};

pub(crate) const DOCTOR: Doctor = Doctor {
    outboxes: "SELECT name FROM sqlite_master WHERE type = 'table' AND name LIKE '%outbox_lanes' ORDER BY name LIMIT 5",
    indexes: "SELECT l.name AS name, TRUE AS is_valid, '' AS definition,
            (SELECT group_concat(i.name, ', ') FROM pragma_index_info(l.name, COALESCE(:schema, 'main')) AS i) AS columns
          FROM pragma_index_list(:bare, COALESCE(:schema, 'main')) AS l",
    // There may be no statistics, so this is the range of ids since the oldest dispatched row.
    outbox_rows: "SELECT COALESCE((SELECT MAX(id) FROM {outbox})
        - (SELECT id FROM {outbox} WHERE finished_at > '' AND status = 'dispatched' ORDER BY finished_at LIMIT 1), 0) AS n",
    create_aggregate_index: "CREATE INDEX {index:outbox_aggregate_id} ON {bare:outbox} (aggregate_id, id)",
    backend: BackendSql::Sqlite(Sqlite {
        touch: "PRAGMA {schema}schema_version",
        journal_mode: "PRAGMA {schema}journal_mode",
        checkpoint: "PRAGMA {schema}wal_checkpoint(PASSIVE)",
        truncate_log: "PRAGMA wal_checkpoint(TRUNCATE)",
        pages: ["PRAGMA {schema}page_size", "PRAGMA {schema}page_count", "PRAGMA {schema}freelist_count"],
        shrink: "VACUUM",
    }),
};
