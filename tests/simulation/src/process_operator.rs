//! The operations of an operator on the store of one process. They have no faults.

use crate::{
    database::Database,
    faulty_store::FaultyStore,
    tables::{Answer, Operated},
};
use async_trait::async_trait;
use outbox_core::{
    MessageId, OutboxOperator, RowId,
    operate::{BlockedKey, Erase, ListPage, ListRequest, Pause, Repair, RowDetails, Signals},
};

/// `StartOptions` needs it for monitors, which no seed runs.
#[async_trait]
impl<D: Database> OutboxOperator for FaultyStore<D> {
    async fn repair_batch(&self, repair: Repair<'_>, ids: &[RowId]) -> Answer<Vec<Operated<RowId>>> {
        self.tables.repair_batch(repair, ids).await
    }

    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Operated<RowId> {
        self.tables.process_again(id, by, reason).await
    }

    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Answer<u64> {
        self.tables.erase_messages(request, messages).await
    }

    async fn received_events(&self) -> Answer<Option<Box<dyn OutboxOperator>>> {
        self.tables.received_events().await
    }

    async fn release(&self, id: RowId) -> Operated<()> {
        self.tables.release(id).await
    }

    async fn blocked_keys(&self, limit: u32) -> Answer<Vec<BlockedKey>> {
        self.tables.blocked_keys(limit).await
    }

    async fn signals(&self) -> Answer<Signals> {
        self.tables.signals().await
    }

    async fn list(&self, request: &ListRequest<'_>) -> Answer<ListPage> {
        self.tables.list(request).await
    }

    async fn show(&self, id: RowId, contents: bool) -> Operated<RowDetails> {
        self.tables.show(id, contents).await
    }

    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Operated<()> {
        self.tables.pause(pause, by, reason).await
    }

    async fn resume(&self, pause: &Pause) -> Operated<bool> {
        self.tables.resume(pause).await
    }
}
