//! A circuit breaker for each handler.

use crate::row::RowId;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// When a handler is paused because its calls fail, and for how long.
///
/// The circuit opens when the calls for `failures` different events in a row failed, or when one returned
/// [`HandlerError::unavailable`](crate::HandlerError::unavailable). Then other events of the handler wait without using
/// an attempt, and one call at a time probes whether it works again. The first pause is `base`. Each failed probe doubles
/// it, up to `cap`, unless its event had failed before. Up to a quarter is subtracted at random. If the handler asks for a longer pause with `retry_after`,
/// it gets that. Defaults: 10 events, 1 s and 1 min.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CircuitPolicy {
    /// How many different events have to fail in a row; 1 to 1,000.
    pub failures: u32,
    /// The first pause, at least 1 ms.
    pub base: Duration,
    /// The longest pause, at most 1 h.
    pub cap: Duration,
    /// Write `..CircuitPolicy::default()`: later versions add settings.
    #[doc(hidden)]
    pub more: (),
}

impl Default for CircuitPolicy {
    fn default() -> Self {
        Self { failures: 10, base: Duration::from_secs(1), cap: Duration::from_mins(1), more: () }
    }
}

/// The open circuit of one handler. It lets one call through after each pause.
#[derive(Debug)]
pub(super) struct Circuit {
    wait: Duration,
    /// When the next probe is due.
    due: Instant,
    /// A row is being claimed for a probe that has not started.
    is_reserved: bool,
    /// The only row that can use the reservation.
    chosen: Option<RowId>,
    is_probing: bool,
    /// How often the pause was extended.
    extensions: u32,
    /// Whether the handler has said so, instead of only failing.
    pub(super) is_unavailable: bool,
}

impl Circuit {
    pub(super) fn open(policy: &CircuitPolicy, requested: Option<Duration>, chance: f64) -> Self {
        let mut circuit = Self {
            wait: Duration::ZERO,
            due: Instant::now(),
            is_reserved: false,
            chosen: None,
            is_probing: false,
            extensions: 0,
            is_unavailable: false,
        };
        circuit.extend(policy, requested, chance);
        circuit
    }

    /// Records that the handler still fails.
    pub(super) fn extend(&mut self, policy: &CircuitPolicy, requested: Option<Duration>, chance: f64) {
        self.wait = self.wait.saturating_mul(2).clamp(policy.base, policy.cap);
        let spread = self.wait.mul_f64(1.0 - 0.25 * chance.clamp(0.0, 1.0));
        let wait = requested.map_or(spread, |wait| wait.clamp(spread, Duration::from_hours(1)));
        self.due = Instant::now() + wait;
        self.is_reserved = false;
        self.is_probing = false;
        self.extensions = self.extensions.wrapping_add(1);
    }

    /// Whether the next probe is chosen from many rows. Every other one is, because the oldest rows are often like those that
    /// have failed: of the same customer, or of the same import.
    pub(super) fn compares(&self) -> bool {
        self.is_unavailable && self.extensions.is_multiple_of(2)
    }

    pub(super) fn is_choosing(&self) -> bool {
        self.is_reserved && self.chosen.is_none() && self.compares()
    }

    /// Gives the reservation to the newest of these rows that hasn't failed.
    pub(super) fn choose(&mut self, rows: impl Iterator<Item = RowId>, failed: &BTreeSet<RowId>) {
        self.chosen = rows.max_by_key(|row| (!failed.contains(row), row.0.unsigned_abs()));
    }

    pub(super) fn is_due(&self) -> bool {
        !self.is_probing && Instant::now() >= self.due
    }

    pub(super) fn is_probing(&self) -> bool {
        self.is_probing
    }

    /// The time until the next probe. While a probe is running, at least another pause.
    pub(super) fn wait(&self) -> Duration {
        let left = self.due.saturating_duration_since(Instant::now());
        let least = if self.is_probing { self.wait } else { Duration::from_millis(1) };
        left.max(least)
    }

    /// Reserves the next probe for a row that is about to be claimed. Other claims wait for another pause.
    pub(super) fn reserve_probe(&mut self) {
        (self.is_reserved, self.chosen) = (true, None);
        self.due = Instant::now() + self.wait;
    }

    /// Cancels the reservation if no row was found.
    pub(super) fn cancel_reservation(&mut self) {
        if std::mem::take(&mut self.is_reserved) {
            self.due = Instant::now();
            // Each poll looks again, which is cheaper for one row.
            self.extensions |= 1;
        }
    }

    /// Lets the call through as a probe, or returns how long to wait.
    pub(super) fn admit(&mut self, row: RowId) -> Result<(), Duration> {
        let now = Instant::now();
        let is_reserved = self.is_reserved && self.chosen.is_none_or(|chosen| chosen == row);
        if !is_reserved && (self.is_probing || now < self.due) {
            return Err(self.wait());
        }
        self.is_reserved = false;
        self.is_probing = true;
        self.due = now + self.wait;
        Ok(())
    }

    /// Records a probe that says nothing about other events. The next one is due at once.
    pub(super) fn probe_again(&mut self) {
        if std::mem::take(&mut self.is_probing) {
            self.due = Instant::now();
        }
    }

    /// Records a probe without a clear result, such as a timeout. The next one is due after another pause.
    pub(super) fn probe_cancelled(&mut self) {
        if std::mem::take(&mut self.is_probing) {
            self.due = self.due.max(Instant::now() + self.wait);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: CircuitPolicy =
        CircuitPolicy { failures: 2, base: Duration::from_secs(1), cap: Duration::from_secs(4), more: () };

    #[tokio::test(start_paused = true)]
    async fn each_wait_lets_one_probe_through_and_doubles() {
        let mut circuit = Circuit::open(&POLICY, None, 0.0);
        let mut waits = Vec::new();
        for _ in 0..4 {
            let wait = circuit.admit(RowId(1)).unwrap_err();
            waits.push(wait.as_secs());
            tokio::time::advance(wait).await;
            assert!(circuit.is_due());
            assert_eq!(circuit.admit(RowId(1)), Ok(()));
            assert!(circuit.admit(RowId(1)).is_err(), "one probe at a time");
            circuit.extend(&POLICY, None, 0.0);
        }
        assert_eq!(waits, [1, 2, 4, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reservation_lets_one_call_through() {
        let mut circuit = Circuit::open(&POLICY, None, 0.0);
        circuit.reserve_probe();
        assert!(!circuit.is_due());
        assert_eq!((circuit.admit(RowId(1)), circuit.admit(RowId(1)).is_err()), (Ok(()), true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_longer_requested_wait_is_used() {
        let mut circuit = Circuit::open(&POLICY, Some(Duration::from_secs(30)), 0.0);
        assert_eq!(circuit.admit(RowId(1)), Err(Duration::from_secs(30)));
        circuit.extend(&POLICY, Some(Duration::ZERO), 0.0);
        assert_eq!(circuit.admit(RowId(1)), Err(Duration::from_secs(2)));
    }
}
