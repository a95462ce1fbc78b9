//! Closes the connections that a pool doesn't need.
//!
//! sqlx uses idle connections in turn, so even light traffic keeps all of them from reaching their idle timeout.

use super::driver;
use parking_lot::Mutex;
use sea_orm::DatabaseConnection;
use std::time::Duration;
use tokio::time::Instant;

/// Tracks how many connections of a pool have stayed idle.
#[derive(Debug)]
pub(super) struct IdleSurplus(Mutex<IdlePeriod>);

#[derive(Debug)]
struct IdlePeriod {
    began_at: Instant,
    fewest_idle: usize,
}

impl IdlePeriod {
    fn new() -> Self {
        Self { began_at: Instant::now(), fewest_idle: usize::MAX }
    }
}

impl IdleSurplus {
    pub(super) fn new() -> Self {
        Self(Mutex::new(IdlePeriod::new()))
    }

    /// Counts the idle connections of `pool`. After each `period`, closes as many as were idle at every count, except `kept`.
    pub(super) fn shrink(&self, pool: &DatabaseConnection, period: Duration, kept: usize) {
        let mut current = self.0.lock();
        current.fewest_idle = current.fewest_idle.min(driver::idle_connections(pool));
        if current.began_at.elapsed() >= period {
            driver::close_some_idle(pool, current.fewest_idle.saturating_sub(kept));
            *current = IdlePeriod::new();
        }
    }
}
