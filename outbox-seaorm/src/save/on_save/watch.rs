//! Finds rows of `#[on_save]` entities that have changed without a save (feature `testing`).

use super::{
    journal::{self, Columns, Entry, RowId},
    registered::Registered,
};
use crate::sql::{Fault, fault};
use outbox_core::__private::inventory;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbBackend, DbErr, EntityName, IsolationLevel,
    TransactionTrait,
    sea_query::{ColumnDef, Order, Query, Table},
};
use std::collections::{BTreeMap, BTreeSet};

/// Starts to watch a test's database for writes that bypass [`on_save`](crate::on_save): raw SQL, builders, generic bulk writes,
/// triggers and cascades.
///
/// ```no_run
/// # async fn test(db: sea_orm::DatabaseConnection) -> Result<(), sea_orm::DbErr> {
/// // Insert the fixtures first.
/// let watch = outbox_seaorm::testing::watch_writes(&db).await?;
/// // Run the code under test.
/// watch.assert_all_saved().await;
/// # Ok(()) }
/// ```
///
/// The test needs a database of its own, which only this process writes. The call creates the table `outbox_test_journal`,
/// and reads all rows of the entities.
///
/// It misses a write that is rolled back, a row that is inserted and deleted again, a value that is changed and restored
/// between two saves, and a new order within a JSON column. An [`append_for`](crate::saving::append_for) accounts for any write of its row
/// before it, and for a delete after it. It also misses rows that row-level security hides from `db`.
///
/// # Errors
///
/// The database's error, if the table can't be created or the rows can't be read.
pub async fn watch_writes(db: &DatabaseConnection) -> Result<WriteWatch, DbErr> {
    journal::enable();
    let mut table = Table::create();
    table.table(journal::TABLE).if_not_exists();
    table.col(ColumnDef::new("id").big_integer().auto_increment().primary_key());
    db.execute(table.col(ColumnDef::new("entry").text())).await?;
    Ok(WriteWatch {
        db: db.clone(),
        start: Snapshot::read(db).await?,
        ignored: Vec::new(),
        ignored_deletes: Vec::new(),
    })
}

/// A database that [`watch_writes`] watches.
#[derive(Debug)]
#[must_use = "end the test with `assert_all_saved`"]
pub struct WriteWatch {
    db: DatabaseConnection,
    start: Snapshot,
    /// The names of a table and of its column.
    ignored: Vec<(String, String)>,
    /// The names of the tables whose rows may be deleted without a save.
    ignored_deletes: Vec<&'static str>,
}

impl WriteWatch {
    /// Excludes a column, such as an `updated_at` that a trigger sets. A version column is always excluded.
    pub fn ignore(mut self, column: impl ColumnTrait) -> Self {
        self.ignored.push((column.entity_name().to_string(), column.as_str().to_owned()));
        self
    }

    /// Excludes the deletes of an entity, such as a child that a foreign key deletes with its parent.
    pub fn ignore_deletes(mut self, entity: impl EntityName) -> Self {
        self.ignored_deletes.push(entity.table_name());
        self
    }

    /// Asserts that each change of an `#[on_save]` entity since the start of the watch went through a save.
    ///
    /// # Panics
    ///
    /// With the entity, the key and the columns of each other change. Also if the database can't be read, or has the table of no
    /// such entity.
    pub async fn assert_all_saved(&self) {
        let now = Snapshot::read(&self.db).await;
        let now = now.unwrap_or_else(|error| panic!("the watched database can't be read: {error}"));
        assert!(
            !now.entities.is_empty(),
            "the watched database has the table of no `#[on_save]` entity, so nothing was checked; run your migrations"
        );
        let found = Vec::from_iter(self.unsaved(&now));
        assert!(
            found.is_empty(),
            "these changes bypassed `#[on_save]`, so they have no events:\n  {}\nSave them, use `update_with_events` or \
             `delete_with_events`, or call `append_for`. Insert fixtures before the watch, and `ignore` a column that needs no \
             events",
            found.join("\n  ")
        );
    }

    /// Follows each row from its first state through its entries to its current state, and describes the gaps.
    fn unsaved(&self, now: &Snapshot) -> BTreeSet<String> {
        let mut known = self.start.rows.clone();
        let mut may_be_deleted = BTreeSet::new();
        let mut found = BTreeSet::new();
        let mut compare =
            |row: &RowId, known: Option<&Columns>, next: Option<&Columns>, may_be_deleted: bool| {
                let Some(entity) = now.entities.get(&row.0) else { return };
                let may_be_deleted =
                    may_be_deleted || self.ignored_deletes.contains(&&*(entity.table)().name);
                let change = match (known, next) {
                    (Some(known), Some(next)) => self.changed_columns(entity, known, next),
                    (None, Some(_)) => Some("inserted".to_owned()),
                    (Some(_), None) if !may_be_deleted => Some("deleted".to_owned()),
                    _ => None,
                };
                found.extend(change.map(|change| format!("{} {}: {change}", entity.name, row.1)));
            };
        for (_, entry) in now.entries.iter().filter(|(id, _)| !self.start.entries.contains_key(id)) {
            let Entry { row, before, after, is_appended } = entry;
            if *is_appended {
                may_be_deleted.insert(row);
            } else {
                compare(row, known.get(row), before.as_ref(), may_be_deleted.remove(row));
            }
            match after {
                // Another entity of the same table can have further columns.
                Some(after) => known.entry(row.clone()).or_default().extend(after.clone()),
                None => drop(known.remove(row)),
            }
        }
        for row in known.keys().chain(now.rows.keys()) {
            compare(row, known.get(row), now.rows.get(row), may_be_deleted.contains(row));
        }
        found
    }

    fn changed_columns(&self, entity: &Registered, known: &Columns, next: &Columns) -> Option<String> {
        let table = (entity.table)().name;
        let is_ignored = |column: &str| {
            (entity.version_column)() == Some(column)
                || self.ignored.iter().any(|own| own.0 == table && own.1 == column)
        };
        let changed =
            known.iter().filter(|(column, hash)| next.get(*column).is_some_and(|next| next != *hash));
        let changed: Vec<_> =
            changed.map(|(column, _)| &**column).filter(|column| !is_ignored(column)).collect();
        (!changed.is_empty()).then(|| format!("changed {}", changed.join(", ")))
    }
}

/// The rows and the journal at one instant.
#[derive(Debug, Default)]
struct Snapshot {
    /// The entities of this database, by their tables.
    entities: BTreeMap<String, &'static Registered>,
    rows: BTreeMap<RowId, Columns>,
    entries: BTreeMap<i64, Entry>,
}

impl Snapshot {
    /// Reads everything in one transaction, because handlers may still be saving.
    async fn read(db: &DatabaseConnection) -> Result<Self, DbErr> {
        let mut entities = Vec::new();
        for entity in inventory::iter::<Registered>() {
            match db.query_all((entity.rows.select)().limit(0)).await {
                Ok(_) => entities.push(entity),
                // The entity belongs to another database.
                Err(error) if fault(&error) == Fault::Schema => {}
                Err(error) => return Err(error),
            }
        }
        let level =
            (db.get_database_backend() != DbBackend::Sqlite).then_some(IsolationLevel::RepeatableRead);
        let tx = db.begin_with_config(level, None).await?;
        let mut snapshot = Self::default();
        for entity in entities {
            snapshot.entities.insert((entity.table)().to_string(), entity);
            for row in tx.query_all(&(entity.rows.select)()).await? {
                if let Some(Entry { row, after: Some(columns), .. }) = (entity.rows.read)(&row)? {
                    snapshot.rows.entry(row).or_default().extend(columns);
                }
            }
        }
        let mut select = Query::select();
        for row in tx
            .query_all(select.columns(["id", "entry"]).from(journal::TABLE).order_by("id", Order::Asc))
            .await?
        {
            let (id, entry): (i64, String) = row.try_get_many_by_index()?;
            snapshot
                .entries
                .insert(id, serde_json::from_str(&entry).map_err(|error| DbErr::Json(error.to_string()))?);
        }
        tx.rollback().await?;
        Ok(snapshot)
    }
}
