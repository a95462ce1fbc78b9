use outbox_core::{Appendable, Envelope, MessageId, OutboxEvent, Raisable};
use outbox_seaorm::{Outbox, SaveError, saving::Appended, sqlx_tx};
use outbox_tests::database::begin_immediate;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, sqlx};

pub(super) enum AnyTransaction {
    SeaOrm(DatabaseTransaction),
    MySql(sqlx::MySqlTransaction<'static>),
    Postgres(sqlx::PgTransaction<'static>),
    Sqlite(sqlx::SqliteTransaction<'static>),
}

pub(super) async fn begin_with_seaorm(db: &DatabaseConnection) -> AnyTransaction {
    AnyTransaction::SeaOrm(begin_immediate(db).await)
}

pub(super) async fn begin_with_sqlx(db: &DatabaseConnection) -> AnyTransaction {
    match db.get_database_backend() {
        DbBackend::MySql => AnyTransaction::MySql(db.get_mysql_connection_pool().begin().await.unwrap()),
        DbBackend::Postgres => {
            AnyTransaction::Postgres(db.get_postgres_connection_pool().begin().await.unwrap())
        }
        _ => AnyTransaction::Sqlite(
            db.get_sqlite_connection_pool().begin_with("BEGIN IMMEDIATE").await.unwrap(),
        ),
    }
}

/// Evaluates the first expression with a transaction of SeaORM, and the second with one of sqlx.
macro_rules! either {
    ($any:expr, |$tx:ident| $seaorm:expr, $sqlx:expr) => {
        match $any {
            AnyTransaction::SeaOrm($tx) => $seaorm,
            AnyTransaction::MySql($tx) => $sqlx,
            AnyTransaction::Postgres($tx) => $sqlx,
            AnyTransaction::Sqlite($tx) => $sqlx,
        }
    };
}

impl AnyTransaction {
    pub(super) async fn append(
        &mut self,
        event: impl Raisable<Event: Appendable>,
    ) -> Result<MessageId, SaveError> {
        either!(self, |tx| outbox_seaorm::append(tx, event).await, sqlx_tx::append(tx, event).await)
    }

    pub(super) async fn append_once(
        &mut self,
        id: MessageId,
        event: impl Raisable<Event: Appendable>,
    ) -> Result<Appended, SaveError> {
        either!(
            self,
            |tx| Outbox::new().append_once(tx, id, event).await,
            sqlx_tx::append_once(tx, id, event).await
        )
    }

    pub(super) async fn append_envelopes(&mut self, events: &[Envelope]) -> Result<(), SaveError> {
        either!(
            self,
            |tx| Outbox::new().append_envelopes(tx, events).await,
            sqlx_tx::append_envelopes(tx, events).await
        )
    }

    pub(super) async fn append_ordered(
        &mut self,
        key: &str,
        event: impl OutboxEvent,
    ) -> Result<MessageId, SaveError> {
        let outbox = Outbox::new();
        either!(
            self,
            |tx| outbox.append_ordered(tx, key, event).await,
            outbox.append_ordered(&sqlx_tx::borrow(tx), key, event).await
        )
    }

    /// Returns whether the statement has succeeded.
    pub(super) async fn try_execute(&mut self, sql: &'static str) -> bool {
        either!(
            self,
            |tx| tx.execute_unprepared(sql).await.is_ok(),
            sqlx::Executor::execute(&mut **tx, sql).await.is_ok()
        )
    }

    pub(super) async fn execute(&mut self, sql: &'static str) {
        assert!(self.try_execute(sql).await, "{sql}");
    }

    pub(super) async fn commit(self) {
        either!(self, |tx| tx.commit().await.unwrap(), tx.commit().await.unwrap());
    }

    pub(super) async fn rollback(self) {
        either!(self, |tx| tx.rollback().await.unwrap(), tx.rollback().await.unwrap());
    }
}
