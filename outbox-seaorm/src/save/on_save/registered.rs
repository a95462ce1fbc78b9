//! The `#[on_save]` entities of the process, and the check of their foreign keys.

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
    time::Duration,
};

/// How long a start waits for the foreign keys, including the wait for a connection.
const CASCADES_TIMEOUT: Duration = Duration::from_secs(5);

/// The type-erased registration of an `#[on_save]` entity, for lookup by code that has only an `EntityTrait`
/// bound.
#[derive(Debug)]
pub struct Registered {
    pub(super) entity: fn() -> TypeId,
    table: fn() -> EntityTable,
    accepts_cascades: bool,
    pub(super) tables: TableNames,
    /// Builds the events for deleted rows. The argument is a `Vec` of the entity's models.
    pub(super) deleted: fn(&dyn Any) -> Result<Vec<Envelope>, SaveError>,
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
            table: EntityTable::of::<E>,
            accepts_cascades,
            tables: E::TABLES,
            deleted,
        }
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
