//! The position of a subscription in its stream.
//!
//! A sequence number alone isn't enough: numbers are used again when a stream is created again or restored. The time at which
//! the stream was created isn't either, because some servers change it when the stream is edited. So a message counts as
//! received only if neither its number nor its time is newer than those of the last received one.

use async_nats::{datetime::DateTime, jetstream::stream::Info};
use outbox_core::consume::{Jump, Positions};

pub(crate) struct Cursor {
    stream: String,
    /// The stream with its creation time. Older versions store only a number, under this name.
    pub(crate) partition: String,
    /// The number of the next message.
    pub(crate) next: u64,
    /// The time of the newest received message, in nanoseconds.
    pub(crate) time: u64,
    pub(crate) jumps: Vec<Jump>,
    /// The first number of a mirror with a filter. It keeps the numbers of its origin, so gaps behind this one are normal.
    filtered_from: Option<u64>,
}

pub(crate) fn nanoseconds(time: DateTime) -> u64 {
    u64::try_from(time.unix_timestamp_nanos()).unwrap_or_default()
}

impl Cursor {
    pub(crate) fn new(info: &Info, positions: &Positions) -> Self {
        let (stream, state) = (info.config.name.clone(), &info.state);
        let partition = format!("{stream}@{}", info.created.unix_timestamp_nanos());
        let stored = |name: &str| positions.get(&format!("{stream}.{name}")).copied();
        let (own, current) = (stored("next").zip(stored("time")), positions.get(&partition).copied());
        let former = positions.iter().rfind(|(name, _)| name.starts_with(&format!("{stream}@")));
        let (next, time) = match (own, current.or(former.map(|(_, next)| *next))) {
            (Some(own), _) if current.is_none_or(|next| next <= own.0) => own,
            // An older version has received last. A stream with messages from before its creation was only edited.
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
        // With another creation time, only a received message shows that it is the same stream. A mirror has the times of its
        // origin, so they show nothing.
        let is_all_new = state.messages == 0 || nanoseconds(state.first_timestamp) > time;
        let is_younger = own.is_some() && nanoseconds(info.created) > time;
        if current.is_none() && former.is_some() && (mirror.is_some() || (is_younger && is_all_new)) {
            cursor.time = 0;
            cursor.jump_to(1);
        }
        cursor
    }

    /// Names of streams have no dots, so these can't belong to another stream.
    pub(crate) fn positions(&self) -> Positions {
        let Self { stream, partition, next, time, .. } = self;
        [(partition.clone(), *next), (format!("{stream}.next"), *next), (format!("{stream}.time"), *time)]
            .into()
    }

    pub(crate) fn has_received(&self, sequence: u64, time: u64) -> bool {
        sequence < self.next && time <= self.time
    }

    pub(crate) fn move_behind(&mut self, sequence: u64, time: u64) {
        self.jump_to(sequence);
        (self.next, self.time) = (sequence + 1, self.time.max(time));
    }

    /// Moves past messages that the stream no longer has.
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
