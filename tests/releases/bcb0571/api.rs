//! `../service/api.rs` in the form of this release.

use crate::{Failure, Note, Service};
pub(crate) use outbox_core::store::{OutboxOperator, Pause};
use outbox_core::{RowId, store::Replay};
use outbox_seaorm::{Inbox, Outbox};
pub(crate) use outbox_seaorm::{Transactions as HandlerPool, migrate as migrate_for};
use sea_orm::DbBackend;

impl Service {
    pub(crate) fn outbox(&self) -> Outbox {
        Outbox::new(self.tables)
    }

    pub(crate) fn inbox(&self) -> Inbox {
        Inbox::new(self.tables)
    }

    pub(crate) async fn replay(&self, id: RowId) -> Result<RowId, Failure> {
        Ok(self.store().replay(&Replay { id, by: "ann", reason: Some("fixed"), all_handlers: false }).await?)
    }

    pub(crate) async fn skip(&self, id: RowId) -> Result<(), Failure> {
        Ok(self.store().skip(id, "bob", Some("cancelled"), None).await?)
    }

    pub(crate) async fn retry_now(&self, id: RowId) -> Result<(), Failure> {
        Ok(self.store().retry_now(id, None).await?)
    }

    /// This release shows scheduled events, but has no function that stores one.
    pub(crate) async fn schedule(&self, note: Note) -> Result<(), Failure> {
        let id = self.save_note(&note.label).await?;
        let is_mysql = self.db.get_database_backend() == DbBackend::MySql;
        let time = if is_mysql { "2101-01-01" } else { "2101-01-01T00:00:00.000000+00:00" };
        self.execute(&format!("UPDATE {} SET available_at = '{time}' WHERE id = {id}", self.table)).await
    }
}
