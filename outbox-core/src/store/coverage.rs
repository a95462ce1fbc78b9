//! Records which past events a handler has got outside its current subscriptions. A success leaves no trace in the rows, so a
//! catch-up needs these records to find its repeats.

use super::{HeaderFilter, job::Job};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of records of one handler above which the oldest are merged. Each relay reads all records with the registry.
const MAX_RECORDS: usize = 16;

/// The events that a catch-up has selected for a handler, or that a subscription had before it was retired.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Coverage {
    /// The id of the catch-up. Without one, the handler may have got only some of the events.
    pub(super) job: Option<String>,
    pub(super) events: BTreeSet<String>,
    pub(super) header: Option<HeaderFilter>,
    /// The earliest dispatch time of the events.
    pub(super) since: DateTime<Utc>,
    /// The latest dispatch time of the events.
    pub(super) until: DateTime<Utc>,
}

impl Coverage {
    /// Whether the record can include an event that was finished at this time, and has this header.
    pub(super) fn may_include(&self, event: &str, at: DateTime<Utc>, header: Option<&HeaderFilter>) -> bool {
        let is_other_value =
            |(own, other): (&HeaderFilter, &HeaderFilter)| own.name() == other.name() && own != other;
        self.events.contains(event)
            && (self.since..=self.until).contains(&at)
            && !self.header.as_ref().zip(header).is_some_and(is_other_value)
    }

    /// Whether the handler has got each event with this header that the record [may include](Self::may_include).
    pub(super) fn is_certain(&self, header: Option<&HeaderFilter>) -> bool {
        self.job.is_some() && (self.header.is_none() || self.header.as_ref() == header)
    }
}

/// Records that a catch-up, which is running at the time `at`, selects these events. `unfinished` are all stored catch-ups.
pub(super) fn record(
    records: &mut Vec<Coverage>,
    job: &Job,
    events: BTreeSet<String>,
    at: DateTime<Utc>,
    unfinished: &[Job],
) {
    if let Some(own) = records.iter_mut().find(|record| record.job.as_ref() == Some(&job.id)) {
        own.events.extend(events);
        return;
    }
    // An unfinished catch-up keeps its own record, or it would take its events for those of an earlier one.
    let has_ended = |record: &Coverage| unfinished.iter().all(|job| record.job.as_ref() != Some(&job.id));
    let mut ended = (0..records.len()).filter(|index| has_ended(&records[*index]));
    if let (MAX_RECORDS.., Some(first), Some(second)) = (records.len(), ended.next(), ended.next()) {
        let second = records.remove(second);
        let first = &mut records[first];
        *first = Coverage {
            job: None,
            events: &first.events | &second.events,
            header: None,
            since: first.since.min(second.since),
            until: first.until.max(second.until),
        };
    }
    records.push(Coverage {
        job: Some(job.id.clone()),
        events,
        header: job.header.clone(),
        since: job.since,
        // The subscription covers the later events.
        until: job.until.map_or(at, |until| until.min(at)),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::TimeDelta;

    #[test]
    fn old_records_are_merged_and_still_include_their_events() {
        let at = |seconds| DateTime::UNIX_EPOCH + TimeDelta::seconds(seconds);
        let jobs: Vec<_> = (0..40).map(|second| Job::new("a.b", at(second), "ann")).collect();
        let mut records = Vec::new();
        for job in &jobs {
            record(&mut records, job, ["c.d".to_owned()].into(), job.since, &jobs[..1]);
        }
        assert_eq!((records.len(), records[0].job.as_ref()), (MAX_RECORDS, Some(&jobs[0].id)));
        let found = |second| records.iter().find(|record| record.may_include("c.d", at(second), None));
        assert_eq!([1, 20, 39].map(|second| found(second).unwrap().is_certain(None)), [false, false, true]);
        assert_eq!(found(40), None);
    }
}
