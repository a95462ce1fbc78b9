//! The position of a subscription in its stream.
//!
//! A sequence number alone isn't enough, because numbers are reused when a stream is recreated or restored. The
//! stream's creation time doesn't settle this either, because some servers change it when the stream is edited. So a
//! message counts as received only if neither its sequence number nor its timestamp is newer than that of the last
//! received message.

use async_nats::{datetime::DateTime, jetstream::stream::Info};
use outbox_core::consume::{Jump, Positions};

pub(crate) struct Cursor {
    stream: String,
    /// The key `{stream}@{creation time}`, under which the next sequence number is stored in the consumer's database.
    /// Stored positions can have this entry without `{stream}.next` and `{stream}.time`.
    pub(crate) partition: String,
    /// The stream sequence number of the next message to receive.
    pub(crate) next: u64,
    /// The timestamp of the newest received message, in Unix nanoseconds.
    pub(crate) time: u64,
    pub(crate) jumps: Vec<Jump>,
    /// The stream's first sequence number if it is a filtered mirror, otherwise `None`. Such a mirror keeps the
    /// sequence numbers of its origin, so later gaps are normal.
    filtered_from: Option<u64>,
}

pub(crate) fn nanoseconds(time: DateTime) -> u64 {
    u64::try_from(time.unix_timestamp_nanos()).unwrap_or_default()
}

impl Cursor {
    pub(crate) fn new(info: &Info, positions: &Positions) -> Self {
        let stream = info.config.name.clone();
        let state = &info.state;
        let partition = format!("{stream}@{}", info.created.unix_timestamp_nanos());
        let stored = |name: &str| positions.get(&format!("{stream}.{name}")).copied();
        let own = stored("next").zip(stored("time"));
        let current = positions.get(&partition).copied();
        let former = positions.iter().rfind(|(name, _)| name.starts_with(&format!("{stream}@")));
        let (next, time) = match (own, current.or(former.map(|(_, next)| *next))) {
            (Some(own), _) if current.is_none_or(|next| next <= own.0) => own,
            // The latest position is only in `{stream}@{creation time}`, which has no timestamp. A stream with messages
            // from before its creation time was edited, not recreated.
            (_, Some(next)) => {
                let is_same = current.is_some() || state.first_timestamp < info.created;
                let has_reached = is_same && next <= state.last_sequence + 1;
                (next, if has_reached { nanoseconds(state.last_timestamp) } else { 0 })
            }
            (_, None) => (state.first_sequence.max(1), 0),
        };
        let mirror = info.config.mirror.as_ref();
        let filter = mirror.and_then(|mirror| mirror.filter_subject.as_ref());
        let filtered_from = filter.map(|_| state.first_sequence);
        let mut cursor = Self { stream, partition, next, time, jumps: Vec::new(), filtered_from };
        // If the creation time has changed, only an already received message proves that this is the same stream. A
        // mirror keeps the timestamps of its origin, so they prove nothing.
        let is_all_new = state.messages == 0 || nanoseconds(state.first_timestamp) > time;
        let is_younger = own.is_some() && nanoseconds(info.created) > time;
        if current.is_none() && former.is_some() && (mirror.is_some() || (is_younger && is_all_new)) {
            cursor.time = 0;
            cursor.jump_to(1);
        }
        cursor
    }

    /// Returns the read position as key-value pairs for the consumer to store in its database. Stream names contain no
    /// dots, so the keys `{stream}.next` and `{stream}.time` can't collide with another stream's keys.
    pub(crate) fn positions(&self) -> Positions {
        let Self { stream, partition, next, time, .. } = self;
        [(partition.clone(), *next), (format!("{stream}.next"), *next), (format!("{stream}.time"), *time)]
            .into()
    }

    /// Whether a stored position has the key `{stream}@{creation time}`.
    pub(crate) fn is_key_of(stream: &str, key: &str) -> bool {
        key.rsplit_once('@').is_some_and(|(name, _)| name == stream)
    }

    pub(crate) fn has_received(&self, sequence: u64, time: u64) -> bool {
        sequence < self.next && time <= self.time
    }

    pub(crate) fn advance_past(&mut self, sequence: u64, time: u64) {
        self.jump_to(sequence);
        self.next = sequence + 1;
        self.time = self.time.max(time);
    }

    /// Advances the cursor to `sequence`, past messages that the stream no longer has. Never moves backwards.
    pub(crate) fn skip_to(&mut self, sequence: u64) {
        self.jump_to(sequence.max(self.next));
    }

    fn jump_to(&mut self, sequence: u64) {
        let is_filtered = sequence > self.next && self.filtered_from.is_some_and(|first| self.next >= first);
        if sequence != self.next && !is_filtered {
            self.jumps.push(Jump::new(&*self.stream, self.next, sequence));
        }
        self.next = sequence;
    }
}
