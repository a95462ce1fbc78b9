//! Wakes the relays of an outbox after a commit has stored due events in it.
//!
//! Every way to save or append runs its INSERT through [`storing`]. The first of these that exists then wakes the relays:
//!
//! 1. the `OutboxTransaction` that has run the INSERT, when it commits;
//! 2. the enclosing save on a pool, when it commits;
//! 3. a timer, because SeaORM, sqlx or the application commits unobserved.

use crate::sql::names::TableNames;
use outbox_core::{
    Envelope,
    spi::{OutboxName, wake_relays_of},
};
use parking_lot::Mutex;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};
use tokio::runtime::Handle;

/// The delays, in milliseconds, between the wake-ups for a commit that the library can't observe. After the last delay,
/// polling is about as fast.
const WAKE_DELAYS_MS: [u64; 4] = [5, 20, 75, 300];

tokio::task_local! {
    /// The INSERT that this future is running. A transaction gets only its SQL, through SeaORM's traits.
    static INSERT: RunningInsert;
    /// The outboxes that have got due events within the innermost save.
    static DUE_IN_SAVE: RefCell<DueOutboxes>;
}

/// The number of the newest timer of each outbox. Older timers stop, because the newest also wakes the relays for their commits.
static TIMERS: Mutex<BTreeMap<OutboxName, u64>> = Mutex::new(BTreeMap::new());

struct RunningInsert {
    due: DueOutboxes,
    /// Whether the transaction has undertaken to wake the relays.
    is_adopted: Cell<bool>,
}

/// The outboxes to which a transaction has added due events.
#[derive(Clone, Debug, Default)]
pub(super) struct DueOutboxes(Vec<TableNames>);

impl DueOutboxes {
    pub(super) fn add(&mut self, other: &Self) {
        for tables in &other.0 {
            if !self.0.contains(tables) {
                self.0.push(*tables);
            }
        }
    }

    /// Wakes the relays, after the commit.
    pub(super) fn wake(&self) {
        self.0.iter().for_each(|tables| wake_relays_of(Some(&tables.outbox_name())));
    }

    /// Leaves the wake-up to the enclosing save, or to timers if there is none.
    pub(super) fn wake_after_commit(&self) {
        if DUE_IN_SAVE.try_with(|due| due.borrow_mut().add(self)).is_err() {
            self.0.iter().for_each(|tables| start_timer(tables.outbox_name()));
        }
    }
}

/// Runs the statements that insert `events`, and arranges for the relays to be woken after the commit.
pub(super) fn storing<T, E, F: Future<Output = Result<T, E>>>(
    tables: TableNames,
    events: &[Envelope],
    insert: F,
) -> impl Future<Output = Result<T, E>> + use<T, E, F> {
    let due =
        DueOutboxes(events.iter().any(Envelope::is_due_when_stored).then_some(tables).into_iter().collect());
    let mut insert = Box::pin(INSERT.scope(RunningInsert { due, is_adopted: false.into() }, insert));
    async move {
        let inserted = insert.as_mut().await?;
        if let Some(insert) = insert.as_mut().take_value().filter(|insert| !insert.is_adopted.get()) {
            insert.due.wake_after_commit();
        }
        Ok(inserted)
    }
}

/// Returns the outboxes that get due events from the statement that is being sent, if it belongs to [`storing`]. The caller
/// must wake their relays when it commits.
pub(super) fn adopt_insert() -> Option<DueOutboxes> {
    let adopt = |insert: &RunningInsert| {
        insert.is_adopted.set(true);
        insert.due.clone()
    };
    INSERT.try_with(adopt).ok()
}

/// Runs the writes of a save. Also returns the outboxes whose relays the save must wake, including those of its hooks.
pub(super) async fn collecting<F: Future>(work: F) -> (F::Output, DueOutboxes) {
    let collected = async { (work.await, DUE_IN_SAVE.with(RefCell::take)) };
    DUE_IN_SAVE.scope(RefCell::default(), collected).await
}

/// Wakes the relays of an outbox a few times, with growing delays.
fn start_timer(outbox: OutboxName) {
    let Ok(runtime) = Handle::try_current() else { return };
    let number = *TIMERS.lock().entry(outbox.clone()).and_modify(|newest| *newest += 1).or_default();
    runtime.spawn(async move {
        for delay in WAKE_DELAYS_MS {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            wake_relays_of(Some(&outbox));
            if TIMERS.lock().get(&outbox) != Some(&number) {
                return;
            }
        }
    });
}
