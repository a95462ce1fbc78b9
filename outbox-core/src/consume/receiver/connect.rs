//! Connects a subscription, after the checks of its name and its database.

use super::{ReceiveEnd, Receiver, or_stop};
use crate::{
    consume::{InboundStore, PositionChange, Positions, Source, SourceError, offsets},
    event::MessageId,
    origin::log,
    risk::SetupRisk,
    store::StoreError,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};
use tokio::sync::watch;

/// The subscription and the partition under which the id of the tables is stored like a position.
const DATABASE_ID: (&str, &str) = ("outbox.database", "id");

/// What the options of a process declare for all its consumers.
#[derive(Clone, Default)]
pub(crate) struct Build {
    /// The names of all subscriptions, also of those that other processes run.
    pub(crate) subscriptions: Vec<String>,
    /// The names of the stored positions before the first of these consumers has connected. Subscriptions that are added together
    /// don't count as older than each other.
    pub(crate) earlier_positions: Arc<OnceLock<Vec<String>>>,
}

impl<C: Source, S: InboundStore + Clone> Receiver<C, S> {
    pub(super) async fn connect(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        // Connect only when there is capacity: clients prefetch messages, and RabbitMQ deletes those that are
        // redelivered too often.
        self.wait_for_capacity(stop).await?;
        let store = self.store.clone();
        if self.source.broker_keeps_offsets() {
            let id = self.retry_store(stop, "read the database's id", || database_id(&store)).await?;
            self.source.set_database(id);
        }
        self.positions = self.read_positions(stop).await?;
        if self.positions.is_empty() {
            self.continue_former(stop).await?;
        }
        if !self.is_checked {
            self.refuse_repeats(stop).await?;
            self.is_checked = true;
        }
        let accepted = self.retry_store(stop, "read limits", || store.max_payload_bytes()).await?;
        self.max_row_bytes = accepted.min(self.max_message_bytes);
        let positions = if self.source.broker_keeps_offsets() {
            self.seen = offsets::by_key(&self.positions);
            &self.seen
        } else {
            &self.positions
        };
        or_stop(stop, self.source.connect(positions)).await??;
        // A new subscription stores its starting positions, to detect messages that are deleted while it is
        // disconnected.
        self.store_and_acknowledge(stop, &[]).await.map(drop)
    }

    /// Copies the positions of the subscription's former name. They stay under that name too, for a rollback.
    async fn continue_former(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        let Some(former) = self.source.former_name().map(str::to_owned) else { return Ok(()) };
        let (store, name) = (self.store.clone(), offsets::stored_name(&self.source, &former));
        let positions = self.retry_store(stop, "read positions", || store.positions(&name)).await?;
        if !positions.is_empty() {
            // The broker is first, because this step isn't repeated once the database has positions.
            or_stop(stop, self.source.copy_offsets(&offsets::by_key(&positions))).await??;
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

    /// Fails if this subscription would read again what another one has received, and no rows would show that.
    async fn refuse_repeats(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        let (store, name) = (self.store.clone(), self.source.name().to_owned());
        let stored = self.retry_store(stop, "read positions", || store.position_names()).await?;
        let mut stored = self.build.earlier_positions.get_or_init(|| stored).clone();
        let ignored = [&*name, &offsets::stored_name(&self.source, &name), DATABASE_ID.0];
        stored.retain(|entry| ignored.iter().all(|own| !entry.starts_with(&format!("{own}/"))));
        if stored.is_empty() || !self.retry_store(stop, "read purges", || store.has_purged()).await? {
            return Ok(());
        }
        // Both parts can contain slashes. Only the source can tell which split gives one of its partitions.
        let entries = stored.iter().map(|entry| entry.trim_end_matches(offsets::EXACT));
        let splits = entries
            .flat_map(|entry| entry.match_indices('/').map(|(at, _)| (&entry[..at], &entry[at + 1..])));
        let others: Vec<_> = splits.collect();
        let own = offsets::by_key(&self.positions);
        let partitions =
            others.iter().map(|(_, partition)| (*partition).to_owned()).chain(own.keys().cloned());
        let repeated = or_stop(stop, self.source.starting_over(partitions.collect())).await??;
        let earlier = others.iter().filter(|(_, partition)| repeated.contains(*partition));
        let earlier: BTreeSet<_> = earlier.map(|(other, _)| *other).collect();
        // With a position of its own, the subscription isn't new to these messages.
        if earlier.is_empty() || own.keys().any(|partition| repeated.contains(partition)) {
            return Ok(());
        }
        let is_gone = |other: &&str| self.build.subscriptions.iter().all(|known| known != other);
        let risk = repeats(&name, &earlier, own.is_empty() && earlier.iter().any(is_gone));
        Ok(self.accepted.judge([risk].iter()).map_err(SourceError::rejected)?)
    }
}

fn repeats(name: &str, earlier: &BTreeSet<&str>, is_renamed: bool) -> SetupRisk {
    let calls: Vec<_> = earlier.iter().map(|earlier| format!("`.formerly({earlier:?})`")).collect();
    let calls = calls.join(" or ");
    let problem = format!(
        "the subscription {name:?} would begin with the oldest message. These tables have received such messages under another \
         name, and rows were purged since, so handlers would run again, also with `Tx`"
    );
    if is_renamed {
        let fix = format!("if you have renamed it, add {calls} to the subscription");
        return SetupRisk::new("renamed-subscription", name, problem, fix);
    }
    let fix = format!(
        "each handler gets the events of all subscriptions, so add new handlers to the existing one. Or begin where that one is: \
         add {calls} to a subscription that has never run, or set the offsets of a Kafka group"
    );
    SetupRisk::new("second-subscription", name, problem, fix)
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
