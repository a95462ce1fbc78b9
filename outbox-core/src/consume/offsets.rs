//! The stored offsets of a subscription whose broker keeps the offsets too.
//!
//! A partition's next offset is stored in the transaction of its messages, under the partition's name and a `+`. So it shows which
//! messages the database has, also after a restore. An entry without the `+` can be older than the messages, and another instance
//! can overwrite it with a late value. It counts only for a partition that has no exact entry.

use super::{Positions, Received, Source, text::fitted};

/// The end of the name of an offset that was stored with its messages.
pub(super) const EXACT: char = '+';
/// The maximum combined length of a subscription's and a partition's name. They share a column with a slash and [`EXACT`].
const MAX_NAME_BYTES: usize = 198;
/// The longest name of a subscription that leaves room for the hash of a long partition's name.
const MAX_SUBSCRIPTION_BYTES: usize = MAX_NAME_BYTES - 33;

/// Returns the name under which the positions of a subscription are stored.
pub(super) fn stored_name(source: &impl Source, subscription: &str) -> String {
    fitted(subscription, if source.broker_keeps_offsets() { MAX_SUBSCRIPTION_BYTES } else { usize::MAX })
}

/// Returns the key under which a source finds a partition's offset in its [`Positions`], if the
/// [broker keeps the offsets](super::Source::broker_keeps_offsets). It is the partition's name, unless that is too long to be stored.
pub fn position_key(subscription: &str, partition: &str) -> String {
    fitted(partition, MAX_NAME_BYTES - subscription.len().min(MAX_SUBSCRIPTION_BYTES))
}

/// Returns the offset that follows the last of these messages in each partition.
pub(super) fn after(messages: &[Received]) -> Positions {
    let positions = messages.iter().flat_map(|message| &message.position);
    positions.map(|position| (position.partition.clone(), position.offset + 1)).collect()
}

/// Converts stored entries to the offset of each [`position_key`].
pub(super) fn by_key(stored: &Positions) -> Positions {
    // An exact entry sorts after the other entry of its partition, and so replaces it.
    stored.iter().map(|(name, next)| (name.trim_end_matches(EXACT).to_owned(), *next)).collect()
}
