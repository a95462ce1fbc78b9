//! Tracks the received offsets of each partition, for brokers that keep the position themselves.
//!
//! These offsets never decide which messages are stored: they only show that the broker has gone back. So they can be
//! written late, outside the transactions of the messages.

use super::{InboundStore, Position, PositionChange, Positions, Received, text::fitted};
use crate::{
    origin::log,
    store::{STORE_TIMEOUT, with_time_limit},
};
use std::time::Duration;
use tokio::time::Instant;

/// The minimum time between two writes of the received offsets to the database.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum combined length of a subscription's and a partition's name. They share a column, separated by
/// a slash.
const MAX_NAME_BYTES: usize = 199;

pub(super) struct SeenOffsets {
    subscription: String,
    next: Positions,
    unwritten: Positions,
    written_at: Option<Instant>,
}

impl SeenOffsets {
    pub(super) fn new(subscription: &str) -> Self {
        Self {
            subscription: subscription.to_owned(),
            next: Positions::new(),
            unwritten: Positions::new(),
            written_at: None,
        }
    }

    fn key(&self, position: &Position) -> String {
        fitted(&position.partition, MAX_NAME_BYTES.saturating_sub(self.subscription.len()))
    }

    /// Loads the stored offsets, which include those of other instances. Offsets that aren't written yet take
    /// precedence.
    pub(super) fn load(&mut self, stored: Positions) {
        self.next = stored;
        self.next.extend(self.unwritten.clone());
    }

    /// Returns the message's partition and that partition's next expected offset, if the message's offset was
    /// received before.
    pub(super) fn already_seen<'a>(&self, message: &'a Received) -> Option<(&'a str, u64)> {
        let position = message.position.as_ref()?;
        let next = *self.next.get(&self.key(position))?;
        (position.offset < next).then_some((&position.partition, next))
    }

    /// Sets a partition's next expected offset to just after this position, even if that moves it backwards.
    pub(super) fn seek_past(&mut self, position: &Position) {
        self.set(&self.key(position), position.offset + 1);
    }

    pub(super) fn get(&self, key: &str) -> Option<u64> {
        self.next.get(key).copied()
    }

    pub(super) fn set(&mut self, key: &str, next: u64) {
        self.next.insert(key.to_owned(), next);
        self.unwritten.insert(key.to_owned(), next);
    }

    pub(super) fn is_due(&self) -> bool {
        self.written_at.is_none_or(|at| at.elapsed() >= WRITE_INTERVAL)
    }

    /// Writes the changed offsets. After a failure, the next call tries again.
    pub(super) async fn write(&mut self, store: &dyn InboundStore) {
        if self.unwritten.is_empty() {
            return;
        }
        self.written_at = Some(Instant::now());
        let write = async {
            let from = store.positions(&self.subscription).await?;
            let change = PositionChange { from, to: self.unwritten.clone() };
            Ok(store.store_received(&self.subscription, &[], &change).await?.map(|_| change.from))
        };
        match with_time_limit(STORE_TIMEOUT, write).await {
            Ok(Some(stored)) => {
                self.load(stored);
                self.unwritten.clear();
            }
            Ok(None) => {}
            Err(error) => {
                log!(warn, subscription = self.subscription, %error, "can't store the received offsets");
            }
        }
    }
}
