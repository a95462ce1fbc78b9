//! Tracks statements with which a handler may end its own transaction, after which a retry could store its
//! changes twice.

use crate::{
    connection::GuardedTransaction,
    sql::{
        Fault, fault,
        handler::{self, MYSQL_COMMITS, MYSQL_DATABASE, MYSQL_FORBID_LATER_WRITES, Marker, SQLITE_RESTORE},
        names::QuotedNames,
        risk::Risk,
        tag::LastingTag,
    },
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use tokio::sync::OnceCell;

/// Tracks whether a handler's own statements have ended its transaction or changed its session. The
/// transaction and its savepoints share one instance, which sends no SQL as long as the handler runs only
/// ordinary statements.
#[derive(Debug)]
pub(crate) struct Witness {
    names: QuotedNames,
    /// Whether a statement may have ended the transaction, so that its state must be checked on the server
    /// after a failure.
    is_in_doubt: AtomicBool,
    has_ended: AtomicBool,
    has_changed_session: AtomicBool,
    postgres: OnceCell<LastingTag>,
    /// The number of requests for PostgreSQL's session-level advisory lock ([`LastingTag`]) that are in flight or were
    /// cancelled. Only closing the connection releases the lock of a cancelled request.
    pending_tags: AtomicUsize,
    mysql: OnceCell<MySqlSession>,
}

/// The state of a MySQL session before the handler's first statement that may end the transaction, and a marker row
/// written in its transaction. MySQL rolls back by itself after a deadlock, and only the marker distinguishes that from
/// a commit.
#[derive(Debug)]
struct MySqlSession {
    database: Option<String>,
    commits: Option<String>,
    marker: Marker,
    is_marked: AtomicBool,
}

impl Witness {
    pub(crate) fn new(names: QuotedNames) -> Self {
        Self {
            names,
            is_in_doubt: false.into(),
            has_ended: false.into(),
            has_changed_session: false.into(),
            postgres: OnceCell::new(),
            pending_tags: 0.into(),
            mysql: OnceCell::new(),
        }
    }

    /// Prepares for a handler's statement. Flags the connection to be closed afterwards if the statement may change the
    /// session, and flags the transaction for a later check if the statement may end it.
    pub(super) async fn before_statement(&self, tx: &GuardedTransaction, risk: Risk) -> Result<(), DbErr> {
        if risk.may_change_session {
            self.has_changed_session.store(true, SeqCst);
            tx.retire();
        }
        if !risk.may_end_transaction {
            return Ok(());
        }
        match self.mark_in_doubt(tx).await {
            // The login may lack the privilege. Most statements that end a transaction are detected without
            // the marker.
            Err(error) if matches!(fault(&error), Fault::Denied | Fault::Schema) => Ok(()),
            marked => marked,
        }
    }

    /// Flags the transaction as in doubt, before a statement that may end it. Takes a session lock on
    /// PostgreSQL or writes a marker row on MySQL, so that the outcome can be checked later.
    pub(crate) async fn mark_in_doubt(&self, tx: &GuardedTransaction) -> Result<(), DbErr> {
        self.is_in_doubt.store(true, SeqCst);
        let take_tag = async || {
            let tag = LastingTag::new();
            self.pending_tags.fetch_add(1, SeqCst);
            let taken = tx.execute_unprepared(&tag.take()).await;
            self.pending_tags.fetch_sub(1, SeqCst);
            taken.map(|_| tag)
        };
        match tx.get_database_backend() {
            DbBackend::Postgres => self.postgres.get_or_try_init(take_tag).await.map(drop),
            DbBackend::MySql => self.mark(tx).await,
            _ => Ok(()),
        }
    }

    async fn mark(&self, tx: &GuardedTransaction) -> Result<(), DbErr> {
        let save = async || {
            let database = text(tx, MYSQL_DATABASE, 0).await?;
            let commits = text(tx, MYSQL_COMMITS, 1).await?;
            tx.execute_unprepared(&handler::mysql_save()).await?;
            Ok::<_, DbErr>(MySqlSession {
                database,
                commits,
                marker: Marker::new(&self.names),
                is_marked: false.into(),
            })
        };
        let session = self.mysql.get_or_try_init(save).await?;
        // Write the marker every time, because the rollback of a savepoint may have removed it.
        tx.execute_unprepared(&format!("{MYSQL_FORBID_LATER_WRITES}; {}", session.marker.insert)).await?;
        session.is_marked.store(true, SeqCst);
        Ok(())
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(SeqCst)
    }

    /// Records that the handler has ended its transaction, so its changes may be stored without the record that the
    /// handler is done.
    pub(crate) fn set_ended(&self) {
        self.has_ended.store(true, SeqCst);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    pub(crate) fn may_have_lost_a_tag(&self) -> bool {
        self.pending_tags.load(SeqCst) > 0
    }

    pub(crate) fn lasting_tag(&self) -> Option<LastingTag> {
        self.postgres.get().copied()
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.marked().is_some()
    }

    fn marked(&self) -> Option<&MySqlSession> {
        self.mysql.get().filter(|session| session.is_marked.load(SeqCst))
    }

    /// Returns the SQL that checks from another connection whether MySQL committed the handler's transaction, by
    /// looking for a marker row written in it. Returns `None` if no marker was written.
    pub(crate) fn take_marker(&self) -> Option<String> {
        self.marked().map(|session| session.marker.take(session.database.as_deref()))
    }

    /// Returns whether the MySQL session's COMMIT counter has changed. This detects the commit of a further transaction
    /// that a handler has begun itself, which the marker row written in its original transaction can't show.
    pub(crate) async fn has_counted_commit(&self, tx: &GuardedTransaction) -> bool {
        let Some(session) = self.mysql.get() else { return false };
        // Try twice, because the first error can belong to an earlier statement.
        for _ in 0..2 {
            if let Ok(Some(commits)) = text(tx, MYSQL_COMMITS, 1).await {
                return Some(commits) != session.commits;
            }
        }
        false
    }

    /// Returns the statements that reset the handler's session settings, and remove the session lock or marker row that
    /// served to detect a commit by the handler. On PostgreSQL they must return no rows, because each would be counted
    /// as an outbox row for which the handler was marked as done.
    pub(crate) fn restore(&self, backend: DbBackend) -> Vec<String> {
        let may_have_settings = self.is_in_doubt() || self.has_changed_session.load(SeqCst);
        let statements = [
            handler::restore(backend).map(str::to_owned),
            (backend == DbBackend::Sqlite && may_have_settings).then(|| SQLITE_RESTORE.to_owned()),
            self.lasting_tag().map(LastingTag::release),
            self.mysql.get().map(|session| handler::mysql_restore(session.database.as_deref())),
            self.marked().map(|session| session.marker.delete.clone()),
        ];
        statements.into_iter().flatten().collect()
    }
}

async fn text(tx: &GuardedTransaction, sql: &str, column: usize) -> Result<Option<String>, DbErr> {
    let rows = tx.query_all_raw(Statement::from_string(DbBackend::MySql, sql)).await?;
    Ok(rows.first().map(|row| row.try_get_by_index(column)).transpose()?.flatten())
}
