//! The position of a subscription in its stream.
//!
//! A sequence number alone isn't enough: numbers are used again when a stream is created again or restored. The time at which
//! the stream was created doesn't help, because some servers change it when the stream is edited. So a message counts as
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
        Self { stream, partition, next, time, jumps: Vec::new() }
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
        if sequence != self.next {
            self.jumps.push(Jump::new(&*self.stream, self.next, sequence));
            self.next = sequence;
        }
    }
}
