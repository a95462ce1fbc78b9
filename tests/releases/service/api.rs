//! The calls whose form depends on the release. A release with another form has its own copy of this file.

use crate::{Failure, Note, Service};
pub(crate) use outbox_core::{OutboxOperator, operate::Pause};
use outbox_core::{RowId, Scheduled};
pub(crate) use outbox_seaorm::{HandlerPool, migrate_for};
use outbox_seaorm::{Inbox, Outbox};
use sea_orm::TransactionTrait;

impl Service {
    pub(crate) fn outbox(&self) -> Outbox {
        Outbox::with_tables(self.tables)
    }

    pub(crate) fn inbox(&self) -> Inbox {
        Inbox::with_tables(self.tables)
    }

    pub(crate) async fn replay(&self, id: RowId) -> Result<RowId, Failure> {
        Ok(self.store().replay(id, "ann", Some("fixed")).await?)
    }

    pub(crate) async fn skip(&self, id: RowId) -> Result<(), Failure> {
        Ok(self.store().skip(id, "bob", Some("cancelled")).await?)
    }

    pub(crate) async fn retry_now(&self, id: RowId) -> Result<(), Failure> {
        Ok(self.store().retry_now(id).await?)
    }

    pub(crate) async fn schedule(&self, note: Note) -> Result<(), Failure> {
        let tx = self.db.begin().await?;
        self.outbox().append(&tx, Scheduled::at("2101-01-01T00:00:00Z".parse()?, note)).await?;
        Ok(tx.commit().await?)
    }
}
