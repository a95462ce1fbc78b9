//! Classifies the statements of a transaction by their SQL.

use crate::sql::risk::Risk;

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
    pub(super) fn of(sql: &str, risk: Risk) -> Self {
        let is_append = sql.split(['(', ';']).next().is_some_and(|start| start.contains("outbox"));
        let is_read = sql.trim_start().get(..6).is_some_and(|verb| verb.eq_ignore_ascii_case("SELECT"));
        let open_writes = match sql {
            BEGIN_WRITE => 1,
            KEEP_WRITE | UNDO_WRITE => -1,
            _ => 0,
        };
        Self { is_append, may_write: is_append || !is_read, open_writes, risk }
    }
}
