//! Estimates how many sessions belong to other applications.
//!
//! The server can't tell them from those of our replicas, which may have the same login. So each relay reports its open connections
//! with its heartbeat, and the remainder belongs to others. A report is some seconds old, so a burst inflates that remainder for a
//! moment. The estimate therefore changes only as far as several samples prove.

use std::collections::VecDeque;

/// The number of samples that are kept. They span more than the age of any report.
const SAMPLES: usize = 4;

/// A count of the sessions outside this process.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionSample {
    pub(super) open: u32,
    /// The sessions that other processes with a relay have reported.
    pub(super) reported: u32,
    /// The most sessions that these processes can have.
    pub(super) possible: u32,
}

/// The estimate for one limit.
#[derive(Debug, Default)]
pub(super) struct OtherClients {
    samples: VecDeque<SessionSample>,
    estimate: Option<u32>,
}

impl OtherClients {
    /// Forgets the samples, because other relays are live now.
    pub(super) fn restart(&mut self) {
        self.samples.clear();
    }

    /// Returns the sessions to count towards the limit. A new process begins with the estimate `of_peers`.
    pub(super) fn update(&mut self, sample: SessionSample, of_peers: u32, allowed: u32) -> u32 {
        self.samples.push_front(sample);
        self.samples.truncate(SAMPLES);
        let most = |value: fn(&SessionSample) -> u32| self.samples.iter().map(value).max().unwrap_or(0);
        let lasting = self.samples.iter().map(|sample| sample.open).min().unwrap_or(0);
        let certain = lasting.saturating_sub(sample.possible);
        let at_least = if self.samples.len() < SAMPLES {
            certain
        } else {
            lasting.saturating_sub(most(|sample| sample.reported))
        };
        let at_most = most(|sample| sample.open.saturating_sub(sample.reported)).min(sample.open);
        let estimate = *self.estimate.insert(self.estimate.unwrap_or(of_peers).min(at_most).max(at_least));
        if estimate > tolerance(allowed) { estimate } else { certain }
    }
}

/// Returns the number of sessions, as of operators and monitoring, for which no fleet gives up its pools.
fn tolerance(allowed: u32) -> u32 {
    (allowed / 10).clamp(2, 10).max(allowed / 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results for pairs of open and reported sessions, with four other replicas on a default server.
    fn counted<const N: usize>(of_peers: u32, samples: [(u32, u32); N]) -> [u32; N] {
        let mut others = OtherClients::default();
        samples.map(|(open, reported)| {
            others.update(SessionSample { open, reported, possible: 76 }, of_peers, 97)
        })
    }

    #[test]
    fn replicas_that_become_busy_are_no_other_clients() {
        assert_eq!(counted(0, [(20, 8), (35, 8), (50, 20), (65, 35), (76, 50), (76, 76)]), [0; 6]);
    }

    #[test]
    fn another_application_counts_while_it_stays() {
        assert_eq!(counted(0, [(48, 8); 4]), [0, 0, 0, 40]);
        assert_eq!(counted(40, [(48, 8), (90, 8), (48, 50), (48, 8)]), [40; 4]);
        assert_eq!(counted(40, [(48, 8), (8, 8), (8, 8), (8, 8), (8, 8)]), [40, 0, 0, 0, 0]);
    }

    #[test]
    fn the_tolerance_is_a_tenth_of_a_small_limit_and_a_twentieth_of_a_large_one() {
        for (allowed, tolerated) in [(10, 2), (22, 2), (40, 4), (97, 9), (151, 10), (500, 25)] {
            let count = |sessions| {
                let sample = SessionSample { open: 8 + sessions, reported: 8, possible: 76 };
                OtherClients::default().update(sample, sessions, allowed)
            };
            assert_eq!([count(tolerated), count(tolerated + 1)], [0, tolerated + 1], "{allowed}");
        }
    }

    #[test]
    fn a_few_sessions_count_only_if_the_replicas_are_at_their_peak() {
        assert_eq!(counted(4, [(12, 8); 4]), [0; 4]);
        assert_eq!(counted(0, [(80, 76)]), [4]);
    }
}
