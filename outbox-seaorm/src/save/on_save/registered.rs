//! The `#[on_save]` entities of the process, and the checks of their names and foreign keys.

use super::change::{Change, OnSaveEntity, events_of};
use crate::{
    connection::cancel_safe,
    save::SaveError,
    sql::{cascades, entity_table::EntityTable, names::TableNames},
};
use outbox_core::{__private::inventory, Envelope};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use std::{
    any::{Any, TypeId},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a start waits for the foreign keys, including the wait for a connection.
const CASCADES_TIMEOUT: Duration = Duration::from_secs(5);

/// The type-erased registration of an `#[on_save]` entity, for lookup by code that has only an `EntityTrait`
/// bound.
#[derive(Debug)]
pub struct Registered {
    pub(super) entity: fn() -> TypeId,
    pub(super) name: &'static str,
    pub(super) table: fn() -> EntityTable,
    accepts_cascades: bool,
    pub(super) tables: TableNames,
    /// Builds the events for deleted rows. The argument is a `Vec` of the entity's models.
    pub(super) deleted: fn(&dyn Any) -> Result<Vec<Envelope>, SaveError>,
    #[cfg(feature = "testing")]
    pub(super) version_column: fn() -> Option<&'static str>,
    #[cfg(feature = "testing")]
    pub(super) rows: super::journal::Rows,
}

inventory::collect!(Registered);

impl Registered {
    /// Creates the registration of the entity `E`.
    pub const fn of<E: OnSaveEntity>(accepts_cascades: bool) -> Self {
        let deleted = |models: &dyn Any| {
            let models = models.downcast_ref::<Vec<E::Model>>().map_or(&[][..], Vec::as_slice);
            events_of::<E>(&models.iter().map(Change::Deleted).collect::<Vec<_>>())
        };
        Self {
            entity: TypeId::of::<E>,
            name: E::NAME,
            table: EntityTable::of::<E>,
            accepts_cascades,
            tables: E::TABLES,
            deleted,
            #[cfg(feature = "testing")]
            version_column: || {
                Some(sea_orm::IdenStatic::as_str(&E::VERSION_COLUMN?.parse::<E::Column>().ok()?))
            },
            #[cfg(feature = "testing")]
            rows: super::journal::Rows::of::<E>(),
        }
    }
}

/// Logs each name that the entities of different tables have in this outbox. It is no `SetupWarning`, which would fail the tests of
/// a service that has to keep the name for now.
pub(crate) fn log_shared_names(outbox: TableNames) {
    let mut by_name = BTreeMap::<_, BTreeSet<_>>::new();
    for entity in inventory::iter::<Registered>().filter(|entity| entity.tables == outbox) {
        by_name.entry(entity.name).or_default().insert((entity.table)().to_string());
    }
    for (name, tables) in by_name.into_iter().filter(|(_, tables)| tables.len() > 1) {
        tracing::warn!(
            entity = name,
            tables = Vec::from_iter(tables).join(", "),
            "these tables have the same `name` in `#[on_save]`, so their rows with equal keys block each other, and `erase` \
             deletes the events of both. Give each table its own name, but let its events finish before that deploy, because \
             the name is part of their ordering key. Old events keep the old name, so use both names for `erase`"
        );
    }
}

/// Returns a warning that lists the foreign keys with which the database changes rows of `#[on_save]` entities.
///
/// It reads them with one statement, because entities often declare only some. A failure is only logged.
pub(crate) async fn cascade_warning(db: &DatabaseConnection) -> Option<String> {
    let checked = inventory::iter::<Registered>().filter(|entity| !entity.accepts_cascades);
    let tables: Vec<_> = checked.map(|entity| (entity.table)()).collect();
    if tables.is_empty() || db.is_mock_connection() {
        return None;
    }
    let read = cancel_safe(db.get_database_backend(), cascades::read(db, &tables));
    let cascades = tokio::time::timeout(CASCADES_TIMEOUT, read)
        .await
        .unwrap_or_else(|elapsed| Err(DbErr::Custom(elapsed.to_string())))
        .inspect_err(|error| tracing::info!(%error, "the foreign keys of `#[on_save]` entities weren't checked for cascades"))
        .ok()?;
    (!cascades.is_empty()).then(|| {
        format!(
            "these foreign keys change rows of `#[on_save]` entities without an event: {}. Before you delete a parent, \
             write its children with `delete_with_events` or `update_with_events`. `cascade_delete` does that only for \
             the relations that the parent's model declares, and clears a nullable key instead of deleting its row. After \
             that, or if you need no such events, add `accept_cascades` to the child's `#[on_save]`",
            cascades.join(", ")
        )
    })
}
