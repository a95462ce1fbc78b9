//! Chooses the partition of a key, once for all producers.
//!
//! Each producer discovers new partitions at a different time. If each chose independently, a key would alternate
//! between two partitions for minutes. rdkafka doesn't expose the hash functions of librdkafka, so they are
//! reimplemented here.

use outbox_core::publish::{Outgoing, PublishError};
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// How long a cached partition count is valid. A relay refreshes the count with each destination check, so expiry
/// matters only for callers that run no checks.
const PARTITION_COUNT_TTL: Duration = Duration::from_mins(1);
/// The maximum number of topics whose partition count is cached.
const MAX_CACHED_TOPICS: usize = 10_000;

/// The hash function for keys that the `partitioner` setting selects.
#[derive(Clone, Copy)]
pub(crate) struct Partitioner(fn(&[u8]) -> u32);

impl Partitioner {
    pub(crate) fn named(name: &str) -> Result<Self, PublishError> {
        match name {
            "murmur2" | "murmur2_random" => Ok(Self(murmur2)),
            "consistent" | "consistent_random" => Ok(Self(crc32)),
            "fnv1a" | "fnv1a_random" => Ok(Self(fnv1a)),
            _ => Err(PublishError::rejected(format!(
                "the `partitioner` {name:?} doesn't keep the events of a key in order; remove the setting. \
                 To spread them over all partitions, call `.key(|_| None)` on the publication"
            ))),
        }
    }
}

pub(crate) struct Partitions {
    partitioner: Partitioner,
    /// The number of partitions of each topic, and when it was read.
    counts: Mutex<HashMap<String, (u32, Instant)>>,
}

impl Partitions {
    pub(crate) fn new(partitioner: Partitioner) -> Self {
        Self { partitioner, counts: Mutex::default() }
    }

    /// Returns the partition for a message, or `None` if it has no key or its topic has no valid cached partition
    /// count.
    pub(crate) fn of(&self, message: &Outgoing) -> Option<i32> {
        let hash = self.partitioner.0(message.key.as_ref()?.as_bytes());
        let (count, read_at) = *self.counts.lock().get(&message.destination)?;
        (read_at.elapsed() < PARTITION_COUNT_TTL).then(|| (hash % count).cast_signed())
    }

    /// Caches a topic's partition count, and logs a warning if it has changed. A count of 0, as for a missing topic,
    /// clears the entry.
    pub(crate) fn set(&self, topic: &str, count: usize) {
        let mut counts = self.counts.lock();
        let before = counts.remove(topic);
        let Ok(count @ 1..) = u32::try_from(count) else { return };
        if let Some((before, _)) = before.filter(|(before, _)| *before != count) {
            tracing::warn!(
                topic,
                before,
                now = count,
                "the number of partitions has changed; a consumer can get new events of a key before its older ones"
            );
        }
        if counts.len() >= MAX_CACHED_TOPICS {
            counts.clear();
        }
        counts.insert(topic.to_owned(), (count, Instant::now()));
    }
}

fn murmur2(key: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let (words, rest) = key.as_chunks::<4>();
    let mut hash = 0x9747_b28c ^ u32::try_from(key.len()).unwrap_or(u32::MAX);
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (word ^ (word >> 24)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        hash = (hash ^ rest.iter().rfold(0, |word, byte| (word << 8) | u32::from(*byte))).wrapping_mul(M);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    (hash ^ (hash >> 15)) & 0x7fff_ffff
}

fn crc32(key: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0xedb8_8320);
    !key.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

fn fnv1a(key: &[u8]) -> u32 {
    let hash = key.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    hash.cast_signed().unsigned_abs()
}
