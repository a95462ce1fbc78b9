//! Connects a subscription, after the checks of its name and its database.

use super::{ReceiveEnd, Receiver, or_stop};
use crate::{
    consume::{InboundStore, PositionChange, Positions, Source, SourceError},
    event::MessageId,
    origin::log,
    risk::SetupRisk,
    store::StoreError,
};
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The subscription and the partition under which the id of the tables is stored like a position.
const DATABASE_ID: (&str, &str) = ("outbox.database", "id");

/// What the options of a process declare for all its consumers.
#[derive(Clone, Default)]
pub(crate) struct Build {
    /// The names of all subscriptions, also of those that other processes run.
    pub(crate) subscriptions: Vec<String>,
}

impl<C: Source, S: InboundStore + Clone> Receiver<C, S> {
    pub(super) async fn connect(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        // Connect only when there is capacity: clients prefetch messages, and RabbitMQ deletes those that are
        // redelivered too often.
        self.wait_for_capacity(stop).await?;
        let store = self.store.clone();
        let name = self.source.name().to_owned();
        if self.source.broker_keeps_offsets() {
            let id = self.retry_store(stop, "read the database's id", || database_id(&store)).await?;
            self.source.set_database(id);
        }
        self.positions = self.retry_store(stop, "read positions", || store.positions(&name)).await?;
        if self.positions.is_empty() {
            self.continue_former(stop).await?;
        }
        if self.positions.is_empty() {
            self.refuse_rename(stop).await?;
        }
        let accepted = self.retry_store(stop, "read limits", || store.max_payload_bytes()).await?;
        self.max_row_bytes = accepted.min(self.max_message_bytes);
        if self.source.broker_keeps_offsets() {
            self.seen.load(self.positions.clone());
        }
        or_stop(stop, self.source.connect(&self.positions)).await??;
        // A new subscription stores its starting positions, to detect messages that are deleted while it is
        // disconnected.
        self.store_and_acknowledge(stop, &[]).await.map(drop)
    }

    /// Copies the positions of the subscription's former name. They stay under that name too, for a rollback.
    async fn continue_former(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        let Some(former) = self.source.former_name().map(str::to_owned) else { return Ok(()) };
        let store = self.store.clone();
        let positions = self.retry_store(stop, "read positions", || store.positions(&former)).await?;
        if !positions.is_empty() {
            // The broker is first, because this step isn't repeated once the database has positions.
            or_stop(stop, self.source.copy_offsets(&positions)).await??;
            self.store_at(stop, &[], positions, false).await?;
            log!(
                info,
                subscription = self.source.name(),
                former,
                "the subscription continues its former name"
            );
        }
        Ok(())
    }

    /// Fails if this new subscription would read again what one that the build lacks has received, and no rows would show that.
    async fn refuse_rename(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        let store = self.store.clone();
        if !self.retry_store(stop, "read purges", || store.has_purged()).await? {
            return Ok(());
        }
        let stored = self.retry_store(stop, "read positions", || store.position_names()).await?;
        // Both parts can contain slashes. Only the source can tell which split gives one of its partitions.
        let splits = stored
            .iter()
            .flat_map(|name| name.match_indices('/').map(|(at, _)| (&name[..at], &name[at + 1..])));
        let others: Vec<_> =
            splits.filter(|(other, _)| self.build.subscriptions.iter().all(|known| known != other)).collect();
        let partitions = others.iter().map(|(_, partition)| (*partition).to_owned()).collect();
        let repeated = or_stop(stop, self.source.starting_over(partitions)).await??;
        let former =
            others.iter().filter(|(_, partition)| repeated.contains(*partition)).map(|(other, _)| *other);
        let risk = renamed(self.source.name(), &former.collect());
        let judged = self.accepted.judge(risk.iter());
        Ok(judged.map_err(SourceError::rejected)?)
    }
}

fn renamed(name: &str, former: &BTreeSet<&str>) -> Option<SetupRisk> {
    let calls: Vec<_> = former.iter().map(|former| format!("`.formerly({former:?})`")).collect();
    let text = format!(
        "the subscription {name:?} is new, and would begin with the oldest message. These tables have received such messages under \
         another name, and rows were purged since, so handlers would run again, also with `Tx`"
    );
    let fix = format!("if you have renamed it, add {} to the subscription", calls.join(" or "));
    (!calls.is_empty()).then(|| SetupRisk::new("renamed-subscription", name, text, fix))
}

/// Returns the id of the tables. The first consumer that needs one stores it.
async fn database_id(store: &dyn InboundStore) -> Result<u64, StoreError> {
    let (subscription, partition) = DATABASE_ID;
    loop {
        if let Some(id) = store.positions(subscription).await?.get(partition) {
            return Ok(*id);
        }
        let (_, random) = MessageId::new().as_uuid().as_u64_pair();
        let first = PositionChange { from: Positions::new(), to: [(partition.to_owned(), random)].into() };
        store.store_received(subscription, &[], &first).await?;
    }
}
