//! Measures how fast a handler is, which decides whether it is called directly or gets deliveries.
//!
//! An independent handler gets deliveries in three cases:
//!
//! * It is *slow*: a recent call has taken longer than a row waits for it.
//! * It is *behind*: more of its deliveries are claimed than can run.
//! * Rows wait to be claimed, and it would hold back the fastest handler. That is judged by averages, because on a saturated machine
//!   single calls of all handlers take long.

use crate::{
    clock::now,
    origin::log,
    tuning::{DELIVERY_COST, IDLE_PACE, MAX_DIRECT_WAIT, MIN_SLOW_TIME, PACE_WINDOW},
};
use parking_lot::Mutex;
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(in crate::relay) struct Pace(Mutex<Measures>);

#[derive(Debug, Default)]
struct Measures {
    /// The rows in calls, including the calls that wait for a slot, and the deliveries among them.
    rows: usize,
    deliveries: usize,
    /// When `rows` last changed.
    changed_at: Option<Instant>,
    /// The recent seconds in which the handler had rows, and how many rows ended in them.
    busy: f64,
    ended: f64,
    slow_at: Option<Instant>,
}

/// A guard that counts the rows of a call until it is dropped.
pub(in crate::relay) struct CountedRows<'a> {
    pace: &'a Pace,
    rows: usize,
    deliveries: usize,
}

impl Measures {
    /// Adds the time since the last change, and makes older measures count less.
    fn update(&mut self) {
        let now = now();
        let Some(earlier) = self.changed_at.replace(now) else { return };
        let passed = (now - earlier).as_secs_f64();
        let weight = (-passed / PACE_WINDOW.as_secs_f64()).exp();
        self.busy = self.busy * weight + if self.rows > 0 { passed } else { 0.0 };
        self.ended *= weight;
    }
}

impl Pace {
    pub(in crate::relay) fn count(&self, rows: usize, are_deliveries: bool) -> CountedRows<'_> {
        let deliveries = if are_deliveries { rows } else { 0 };
        let mut measures = self.0.lock();
        measures.update();
        measures.rows += rows;
        measures.deliveries += deliveries;
        CountedRows { pace: self, rows, deliveries }
    }

    /// The recent time for each event, to which concurrent calls contribute once. It is `None` if the handler had no recent events.
    pub(super) fn time_per_event(&self) -> Option<Duration> {
        let mut measures = self.0.lock();
        measures.update();
        (measures.ended >= 1.0).then(|| Duration::from_secs_f64(measures.busy / measures.ended))
    }

    /// Whether the handler is neither slow, nor has `max_deliveries` in calls, nor holds back a handler with the time `fastest`.
    pub(super) fn keeps_up(&self, max_deliveries: usize, fastest: Option<Duration>) -> bool {
        let holds_back = |fastest: Duration| self.time_per_event() > Some(DELIVERY_COST.max(2 * fastest));
        let Measures { slow_at, deliveries, .. } = *self.0.lock();
        slow_at.is_none() && deliveries < max_deliveries && !fastest.is_some_and(holds_back)
    }

    /// Returns the shortest time for each event among all handlers.
    pub(super) fn fastest<'a>(all: impl Iterator<Item = &'a Self>) -> Option<Duration> {
        all.map(|pace| pace.time_per_event().unwrap_or(IDLE_PACE)).min()
    }

    /// Records the duration of a call. Only a quick success ends the slow state, or a slow handler with rare events would delay the
    /// other handlers with each event.
    pub(in crate::relay) fn record_call(&self, handler: &str, took: Duration, is_ok: bool) {
        if took >= MAX_DIRECT_WAIT {
            self.record_slow_call(handler);
        } else if is_ok {
            self.0.lock().slow_at.take_if(|at| now() - *at >= MIN_SLOW_TIME);
        }
    }

    pub(in crate::relay) fn record_slow_call(&self, handler: &str) {
        if self.0.lock().slow_at.replace(now()).is_none() {
            log!(
                info,
                handler,
                "a call is slow or couldn't begin in time, so the handler gets deliveries until it is fast again"
            );
        }
    }
}

impl Drop for CountedRows<'_> {
    fn drop(&mut self) {
        let mut measures = self.pace.0.lock();
        measures.update();
        measures.rows -= self.rows;
        measures.deliveries -= self.deliveries;
        measures.ended += f64::from(u32::try_from(self.rows).unwrap_or(u32::MAX));
    }
}
