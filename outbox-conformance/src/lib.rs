//! The tests that every store of the outbox must pass. `docs/write-a-store.md` in the repository describes how to write a store.
//!
//! Implement [`subject::Subject`] for your store, and let [`each_case`] generate a test for each case. A case needs an empty store,
//! and panics if it fails. The cases set the time, so they don't wait for leases or retries.
//!
//! ```
//! use outbox_conformance::subject::Memory;
//!
//! macro_rules! tests {
//!     ($($module:ident :: $name:ident,)*) => { $(
//!         #[tokio::test(flavor = "multi_thread")]
//!         async fn $name() {
//!             outbox_conformance::$module::$name(&Memory::default()).await;
//!         }
//!     )* };
//! }
//!
//! outbox_conformance::each_case!(tests);
//! ```
//!
//! **The cases aren't stable:** like the traits of stores, they can change in any release.

// The cases are tests, which fail by panicking.
#![allow(clippy::missing_panics_doc)]

mod cases;
pub mod events;
mod service;
pub mod subject;
#[doc(hidden)]
pub mod wait;

pub mod age;
pub mod catch_up;
pub mod claim;
pub mod control;
pub mod deliveries;
pub mod direct_calls;
pub mod due;
pub mod effects;
pub mod erase;
pub mod errors;
pub mod headers;
pub mod history;
pub mod inbound;
pub mod late_handlers;
pub mod list;
pub mod mark;
pub mod operate;
pub mod ordered;
pub mod permits;
pub mod publish_again;
pub mod purge;
pub mod receivers;
pub mod recover;
pub mod registry;
pub mod renew;
pub mod repair;
pub mod replays;
pub mod retry;
pub mod schedules;
pub mod signals;
pub mod unhandled;
pub mod values;

use crate::{
    events::{OrderPlaced, route},
    subject::Subject,
};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    EventName, OutboxStore,
    observe::ClaimedRow,
    operate::CatchUp,
    spi::{Announcement, ClaimRequest, Claimed, LeaseToken, Mark, MarkReport, Recovery, Transition},
    testing::with_clock_at,
};
use std::{sync::LazyLock, time::Duration};

/// The timestamp type that stores use.
pub type Time = DateTime<Utc>;

/// The length of every lease in the suite.
pub const LEASE: Duration = Duration::from_mins(1);

static ROUTES: LazyLock<Vec<EventName>> = LazyLock::new(|| vec![route::<OrderPlaced>()]);

/// Returns a time on the test clock: `seconds` after the start of 2040, when every row that a test stores is due.
///
/// # Panics
///
/// Never.
pub fn at(seconds: i64) -> Option<DateTime<Utc>> {
    let start = DateTime::from_timestamp(2_208_988_800, 0).expect("2040-01-01");
    Some(start + TimeDelta::seconds(seconds))
}

/// Runs a call of a store or a relay while the test clock stands still. That applies to all tasks of the test.
pub trait When: Future + Sized {
    /// Stops the clock at `time`. With `None`, it goes on as before.
    fn when(self, time: impl Into<Option<Time>>) -> impl Future<Output = Self::Output> {
        let (call, time) = (Box::pin(self), time.into());
        async move {
            match time {
                Some(time) => with_clock_at(time, call).await,
                None => call.await,
            }
        }
    }

    /// Stops the clock at [`at(second)`](at).
    fn at(self, second: i64) -> impl Future<Output = Self::Output> {
        self.when(at(second))
    }
}

impl<F: Future> When for F {}

/// Returns a request to claim up to `limit` [`OrderPlaced`] events, with a new lease token.
pub fn request(limit: u32) -> ClaimRequest<'static> {
    ClaimRequest {
        claimed_by: "relay-1",
        token: LeaseToken::new(),
        lease: LEASE,
        limit,
        event_limit: limit,
        max_bytes: u64::MAX,
        max_crashes: 4,
        routes: &ROUTES,
        proceed: &[],
        since: None,
        report_on: None,
    }
}

/// The recovery mode in which a relay has spare capacity, and retries the rows of crashed relays alongside other rows.
pub const BESIDE: Recovery = Recovery::Beside { slots: 100, single: true };

/// Claims up to ten rows that crashed relays had claimed, at `second` on the test clock.
///
/// # Panics
///
/// If the store fails.
pub async fn recover(subject: &impl Subject, recovery: Recovery, second: i64) -> (LeaseToken, Claimed) {
    let request = request(10);
    (request.token, subject.store().recover(&request, recovery).at(second).await.unwrap())
}

/// Claims up to `limit` unordered [`OrderPlaced`] rows, and returns them with their lease token.
///
/// # Panics
///
/// If the store fails.
pub async fn claim(
    subject: &impl Subject,
    limit: u32,
    now: Option<DateTime<Utc>>,
) -> (LeaseToken, Vec<ClaimedRow>) {
    let request = request(limit);
    (request.token, subject.store().claim(&request).when(now).await.unwrap().rows)
}

/// Applies the state change `transition` to all `rows`, which were claimed under the lease `token`.
///
/// # Panics
///
/// If the store fails.
pub async fn mark(
    subject: &impl Subject,
    token: LeaseToken,
    rows: &[ClaimedRow],
    transition: &Transition,
    now: Option<DateTime<Utc>>,
) -> MarkReport {
    let mark = |row: &ClaimedRow| Mark {
        id: row.id,
        token,
        transition: transition.clone(),
        is_replay: row.replay > 0,
    };
    let marks: Vec<_> = rows.iter().map(mark).collect();
    subject.store().mark(&marks).when(now).await.unwrap()
}

/// Returns a request to give a handler the events since a time, also those that it has had.
pub fn repeating(handler: &str, since: Time) -> CatchUp<'_> {
    let mut request = CatchUp::new(handler, since);
    request.repeat = true;
    request
}

/// The ids of claimed rows.
pub fn ids(rows: &[ClaimedRow]) -> Vec<outbox_core::RowId> {
    rows.iter().map(|row| row.id).collect()
}

/// Records in the store that the service `program` has `handler` for `orders.order-placed.v1`, as if a relay of that
/// service had started and then stopped.
///
/// # Panics
///
/// If the store fails.
pub async fn run_program(store: &impl OutboxStore, program: &str, handler: &str) {
    let handlers = [(EventName::new("orders.order-placed", 1), [handler.to_owned()].into())].into();
    let announcement = Announcement {
        schedules: &[],
        relay: program,
        program,
        handlers: &handlers,
        publications: &[],
        proceed: &[],
        lasts: Duration::ZERO,
        is_new: true,
    };
    store.announce(&announcement).await.unwrap();
}
