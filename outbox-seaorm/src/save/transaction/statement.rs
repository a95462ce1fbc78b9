//! Classifies the statements of a transaction by their SQL.

use crate::sql::{
    risk::Risk,
    tokens::{from_keyword, tokens},
};
use sea_orm::DbBackend;

/// The statement that begins a write with events. In generic code, SeaORM then writes the row, where no code of ours could
/// notice a cancellation. So the transaction recognises this text, and the two that end the write.
pub(in crate::save) const BEGIN_WRITE: &str = "SAVEPOINT outbox_append";
pub(in crate::save) const KEEP_WRITE: &str = "RELEASE SAVEPOINT outbox_append";
pub(in crate::save) const UNDO_WRITE: &str =
    "ROLLBACK TO SAVEPOINT outbox_append; RELEASE SAVEPOINT outbox_append";

/// Whether a statement may append events, and how it may affect the transaction.
#[derive(Clone, Copy)]
pub(super) struct StatementInfo {
    pub(super) is_append: bool,
    pub(super) may_write: bool,
    /// 1 if the statement begins a write with events, and -1 if it ends one.
    pub(super) open_writes: isize,
    pub(super) risk: Risk,
}

impl StatementInfo {
    pub(super) fn of(backend: DbBackend, sql: &str, risk: Risk) -> Self {
        let is_append = sql.split(['(', ';']).next().is_some_and(|start| start.contains("outbox"));
        let open_writes = match sql {
            BEGIN_WRITE => 1,
            KEEP_WRITE | UNDO_WRITE => -1,
            _ => 0,
        };
        Self { is_append, may_write: may_write(backend, sql), open_writes, risk }
    }
}

/// Guesses whether a statement writes. A query does if it has a writing part, or calls a function that appends or has no table.
fn may_write(backend: DbBackend, sql: &str) -> bool {
    let text = from_keyword(backend, sql);
    let words = || tokens(backend, text);
    let is_among = |word: &str, list: &[&str]| list.iter().any(|known| word.eq_ignore_ascii_case(known));
    let has = |list: &[&str]| words().any(|word| is_among(word, list));
    let is_query = words().next().is_some_and(|verb| {
        is_among(verb, &["SELECT"])
            || (is_among(verb, &["WITH"]) && !has(&["INSERT", "UPDATE", "DELETE", "MERGE"]))
    });
    !is_query || text.contains("_enqueue") || (text.contains('(') && !has(&["FROM"]))
}

#[cfg(test)]
mod tests {
    use super::may_write;
    use sea_orm::DatabaseBackend::Postgres;

    #[test]
    fn queries_are_told_from_writes() {
        for query in [
            "SELECT 1",
            "/* app */ select count(*) from outbox",
            "(SELECT a FROM t) UNION (SELECT a FROM u)",
            "WITH r AS (SELECT a FROM t) SELECT * FROM r",
        ] {
            assert!(!may_write(Postgres, query), "{query}");
        }
        for write in [
            "UPDATE t SET a = 1",
            "WITH r AS (DELETE FROM t) SELECT a FROM u",
            "SELECT add_note()",
            "SELECT add_note('from Ann')",
            "-- select\nDELETE FROM t",
            "SELECT outbox_enqueue('a', 1, b) FROM t",
        ] {
            assert!(may_write(Postgres, write), "{write}");
        }
    }
}
