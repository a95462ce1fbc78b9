//! Task-local scopes in which events aren't stored: for seeds and imports, and for tests with a mock.

use super::{
    SaveError,
    insert::{KeyLocks, insert},
    wake::storing,
};
use crate::sql::names::TableNames;
use outbox_core::Envelope;
use parking_lot::Mutex;
use sea_orm::ConnectionTrait;
use std::{any::Any, sync::Arc};

tokio::task_local! {
    static WITHOUT_EVENTS: ();
    static CAPTURE: Arc<Mutex<Captured>>;
}

/// Runs seeds or an import without storing their events: `without_events(import(&db)).await`.
///
/// That holds for every way to raise or append an event within this future, but not for tasks that it spawns. Rows are written
/// as usual, with their hooks and versions. It needs no outbox tables.
///
/// A search index, a cache or an audit log misses these changes too.
///
/// ```
/// # mod product {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "products")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub price: i32 }
/// # }
/// # #[outbox_seaorm::on_save(entity = product, name = "product")]
/// # fn events(_: outbox_seaorm::Change<'_, product::Model>, _: &mut outbox_seaorm::EventBuffer<product::Model>) {}
/// use outbox_seaorm::without_events;
/// use sea_orm::{DatabaseConnection, DbErr, Set};
///
/// async fn seed(db: &DatabaseConnection) -> Result<(), DbErr> {
///     without_events(async {
///         for price in [100, 250] {
///             product::ActiveModel { price: Set(price), ..Default::default() }.insert(db).await?;
///         }
///         Ok(())
///     })
///     .await
/// }
/// # fn main() {}
/// ```
pub async fn without_events<F: Future>(work: F) -> F::Output {
    WITHOUT_EVENTS.scope((), work).await
}

pub(super) fn is_without_events() -> bool {
    WITHOUT_EVENTS.try_with(|()| ()).is_ok()
}

/// The events and models that a test's `Capture` collects in memory.
#[derive(Debug, Default)]
pub(crate) struct Captured {
    pub(crate) events: Vec<Envelope>,
    /// The models that the mock database would have stored. For each primary key, the last entry is the
    /// current row.
    pub(crate) stored: Vec<Box<dyn Any + Send>>,
    /// The `ActiveModel` of the update in progress, kept from `before_save` until the update completes.
    pub(super) update: Option<Box<dyn Any + Send>>,
}

/// Runs `work`, collecting its events in `captured` instead of storing them.
pub(crate) async fn capturing<F: Future>(captured: Arc<Mutex<Captured>>, work: F) -> F::Output {
    CAPTURE.scope(captured, work).await
}

pub(super) fn is_capturing() -> bool {
    CAPTURE.try_with(|_| ()).is_ok()
}

/// Runs `work` on the current task's captured test data. Returns `None` if no capture is active.
pub(super) fn with_capture<R>(work: impl FnOnce(&mut Captured) -> R) -> Option<R> {
    Some(work(&mut current_capture()?.lock()))
}

fn current_capture() -> Option<Arc<Mutex<Captured>>> {
    CAPTURE.try_with(Arc::clone).ok()
}

/// Returns whether the current task discards or captures its events instead of storing them.
pub(super) fn is_diverted() -> bool {
    is_without_events() || is_capturing()
}

/// Discards or captures the events if the task is inside [`without_events`] or a test's capture. Returns
/// `true` in that case, and the caller must not store them.
pub(crate) fn divert(events: &[Envelope]) -> Result<bool, SaveError> {
    if is_capturing() && !is_without_events() {
        events.iter().try_for_each(Envelope::check)?;
        with_capture(|captured| captured.events.extend_from_slice(events));
    }
    Ok(is_diverted())
}

/// Inserts the application's events, unless the current task discards or captures them.
pub(super) async fn store(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    events: &[Envelope],
    locks: KeyLocks,
) -> Result<(), SaveError> {
    if divert(events)? { Ok(()) } else { storing(tables, events, insert(tx, tables, events, locks)).await }
}
