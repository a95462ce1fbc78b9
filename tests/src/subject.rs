//! Stores under test, with access to their rows.

use crate::{database::TestDatabase, statements::Statements};
use outbox_core::{
    Envelope, OutboxOperator, OutboxRow, OutboxStore, RowId,
    consume::InboundStore,
    spi::FailedAttempt,
    testing::{HistoryEntry, Inspect, MemoryStore},
};
use outbox_seaorm::{Outbox, SeaOrmStore};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement, TransactionTrait};

/// A store under test.
#[allow(async_fn_in_trait)]
pub trait Subject {
    /// The store.
    type Store: OutboxOperator + Inspect + InboundStore + Clone;

    /// The store.
    fn store(&self) -> &Self::Store;

    /// Stores messages in a committed transaction.
    async fn append(&self, envelopes: &[Envelope]) -> Vec<RowId>;

    /// All failed attempts, oldest first.
    async fn history(&self) -> Vec<HistoryEntry>;

    /// Ids of the rows with an ordering key, in order.
    async fn ids_of_key(&self, key: &str) -> Vec<RowId>;

    /// All rows, sorted by id.
    async fn rows(&self) -> Vec<OutboxRow>;

    /// The row with this id.
    async fn row_by_id(&self, id: RowId) -> OutboxRow {
        let row = self.rows().await.into_iter().find(|row| row.id == id);
        row.unwrap_or_else(|| panic!("no row {id}"))
    }

    /// The newest row of a message.
    async fn row(&self, envelope: &Envelope) -> OutboxRow {
        let found = self.store().find(envelope.message_id).await.unwrap();
        found.unwrap_or_else(|| panic!("no row of {envelope:?}"))
    }
}

/// The in-memory store.
#[derive(Debug, Default)]
pub struct Memory(MemoryStore);

impl Subject for Memory {
    type Store = MemoryStore;

    fn store(&self) -> &MemoryStore {
        &self.0
    }

    async fn append(&self, envelopes: &[Envelope]) -> Vec<RowId> {
        self.0.append_envelopes(envelopes).unwrap()
    }

    async fn rows(&self) -> Vec<OutboxRow> {
        self.0.rows()
    }

    async fn history(&self) -> Vec<HistoryEntry> {
        self.0.history()
    }

    async fn ids_of_key(&self, key: &str) -> Vec<RowId> {
        let rows = self.0.rows().into_iter();
        rows.filter(|row| row.envelope.ordering_key.as_deref() == Some(key)).map(|row| row.id).collect()
    }
}

/// A store in a test database.
#[derive(Debug)]
pub struct Sql {
    store: SeaOrmStore,
    db: DatabaseConnection,
}

impl Sql {
    /// The store of a test's database.
    pub fn new(database: &TestDatabase) -> Self {
        Self::on(database.db.clone())
    }

    /// The store on another pool.
    pub fn on(db: DatabaseConnection) -> Self {
        Self { store: SeaOrmStore::new(db.clone()), db }
    }

    /// Also records the statements that the store sends.
    pub async fn heard(database: &TestDatabase) -> (Self, Statements) {
        let mut db = database.connect().await;
        let statements = Statements::listen(&mut db);
        (Self { store: SeaOrmStore::new(db), db: database.db.clone() }, statements)
    }

    async fn query(&self, sql: &str) -> Vec<sea_orm::QueryResult> {
        let statement = Statement::from_string(self.db.get_database_backend(), sql);
        self.db.query_all_raw(statement).await.unwrap()
    }
}

/// Stores events in a transaction of their own.
///
/// # Panics
///
/// If the database rejects them.
pub async fn append(db: &DatabaseConnection, envelopes: &[Envelope]) {
    let tx = db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, envelopes).await.unwrap();
    tx.commit().await.unwrap();
}

impl Subject for Sql {
    type Store = SeaOrmStore;

    fn store(&self) -> &SeaOrmStore {
        &self.store
    }

    async fn append(&self, envelopes: &[Envelope]) -> Vec<RowId> {
        append(&self.db, envelopes).await;
        let mut ids = Vec::new();
        for envelope in envelopes {
            ids.push(self.row(envelope).await.id);
        }
        ids
    }

    async fn ids_of_key(&self, key: &str) -> Vec<RowId> {
        let sql = format!("SELECT id FROM outbox WHERE ordering_key = '{key}' ORDER BY id");
        self.query(&sql).await.iter().map(|row| RowId(row.try_get("", "id").unwrap())).collect()
    }

    async fn rows(&self) -> Vec<OutboxRow> {
        SeaOrmStore::new(self.db.clone()).all_rows().await.unwrap()
    }

    async fn history(&self) -> Vec<HistoryEntry> {
        let sql = "SELECT * FROM outbox_attempts ORDER BY id";
        let entry = |row: &sea_orm::QueryResult| {
            let text = |column: &str| row.try_get::<String>("", column).unwrap();
            let failed = FailedAttempt {
                handler: row.try_get("", "handler_id").unwrap(),
                class: text("error_class").parse().unwrap(),
                error: text("error"),
            };
            let attempt = u32::try_from(row.try_get::<i32>("", "attempt").unwrap()).unwrap();
            let times = u32::try_from(row.try_get::<i32>("", "times").unwrap()).unwrap();
            let failed_at = ["first_failed_at", "failed_at"].map(|column| row.try_get("", column).unwrap());
            let id = RowId(row.try_get("", "outbox_id").unwrap());
            let mut entry = HistoryEntry::new(id, attempt, text("relay"), failed, failed_at[0]);
            (entry.times, entry.failed_at) = (times, failed_at);
            entry
        };
        self.query(sql).await.iter().map(entry).collect()
    }
}
