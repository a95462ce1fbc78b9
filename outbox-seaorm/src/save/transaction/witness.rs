//! Notes what a handler does to its transaction that could make a repetition store something twice.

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

/// All levels of a handler's transaction share it. It sends nothing while the handler has only ordinary statements.
#[derive(Debug)]
pub(crate) struct Witness {
    names: QuotedNames,
    /// A statement may have ended the transaction, so the server has to be asked after a failure.
    is_in_doubt: AtomicBool,
    has_ended: AtomicBool,
    has_changed_session: AtomicBool,
    postgres: OnceCell<LastingTag>,
    /// The requests for such a tag that were dropped. Only closing the connection releases their locks.
    unanswered_tags: AtomicUsize,
    mysql: OnceCell<MySqlSession>,
}

/// MySQL ends a transaction by itself after a deadlock. Only a marker tells that from a commit.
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
            unanswered_tags: 0.into(),
            mysql: OnceCell::new(),
        }
    }

    /// Prepares for a statement.
    pub(super) async fn expect(&self, tx: &GuardedTransaction, risk: Risk) -> Result<(), DbErr> {
        if risk.may_change_session {
            self.has_changed_session.store(true, SeqCst);
            tx.retire();
        }
        if !risk.may_end_transaction {
            return Ok(());
        }
        match self.doubt(tx).await {
            // The login may lack the right. Most statements that end a transaction are noticed without the marker.
            Err(error) if matches!(fault(&error), Fault::Denied | Fault::Schema) => Ok(()),
            marked => marked,
        }
    }

    /// Prepares for statements that may end the transaction.
    pub(crate) async fn doubt(&self, tx: &GuardedTransaction) -> Result<(), DbErr> {
        self.is_in_doubt.store(true, SeqCst);
        let take_tag = async || {
            let tag = LastingTag::new();
            self.unanswered_tags.fetch_add(1, SeqCst);
            let taken = tx.execute_unprepared(&tag.take()).await;
            self.unanswered_tags.fetch_sub(1, SeqCst);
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
            let (database, commits) = (text(tx, MYSQL_DATABASE, 0).await?, text(tx, MYSQL_COMMITS, 1).await?);
            tx.execute_unprepared(&handler::mysql_save()).await?;
            Ok::<_, DbErr>(MySqlSession {
                database,
                commits,
                marker: Marker::new(&self.names),
                is_marked: false.into(),
            })
        };
        let session = self.mysql.get_or_try_init(save).await?;
        // Each time, because the rollback of a savepoint can have removed it.
        tx.execute_unprepared(&format!("{MYSQL_FORBID_LATER_WRITES}; {}", session.marker.insert)).await?;
        session.is_marked.store(true, SeqCst);
        Ok(())
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(SeqCst)
    }

    /// Notes that changes of the handler may be stored without its progress.
    pub(crate) fn set_ended(&self) {
        self.has_ended.store(true, SeqCst);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    pub(crate) fn may_have_lost_a_tag(&self) -> bool {
        self.unanswered_tags.load(SeqCst) > 0
    }

    pub(crate) fn lasting_tag(&self) -> Option<LastingTag> {
        self.postgres.get().copied()
    }

    fn marked(&self) -> Option<&MySqlSession> {
        self.mysql.get().filter(|session| session.is_marked.load(SeqCst))
    }

    /// The statements that look for the marker on another connection, if there is one.
    pub(crate) fn take_marker(&self) -> Option<String> {
        self.marked().map(|session| session.marker.take(session.database.as_deref()))
    }

    /// Whether MySQL has counted a COMMIT. The marker misses that of a later transaction.
    pub(crate) async fn has_counted_commit(&self, tx: &GuardedTransaction) -> bool {
        let Some(session) = self.mysql.get() else { return false };
        // The first error can be that of an earlier statement.
        for _ in 0..2 {
            if let Ok(Some(commits)) = text(tx, MYSQL_COMMITS, 1).await {
                return Some(commits) != session.commits;
            }
        }
        false
    }

    /// The statements that undo the handler's settings, and what was done here. On PostgreSQL they must return no row, because
    /// that would count as a row whose progress is stored.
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
