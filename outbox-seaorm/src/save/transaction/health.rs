//! Detects when the savepoints of a transaction can no longer be trusted.

use super::Notice;
use crate::{save::wake::DueOutboxes, sql::undoes_transaction};
use parking_lot::Mutex;
use sea_orm::DbErr;
use std::{
    mem::DropGuard,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
};

/// The error message for each reason why a transaction is unusable, indexed by the reason's numeric code minus one.
const DAMAGE_MESSAGES: [&str; 8] = [
    "a save, begin, commit or rollback in this transaction was dropped half-way, so its savepoints are unreliable; roll \
     back and start again",
    "the database rolled back this transaction after an earlier error, such as a deadlock; roll back and start again",
    "the savepoints of this transaction ended in the wrong order; end them from the inside out, roll back and start again",
    "a savepoint couldn't be created, and SeaORM then rolled back what was around it; roll back and start again",
    "an append, or on MySQL any statement, was dropped half-way in this transaction; roll back and start again",
    "the transaction of this handler has ended, by one of its statements or because its call is over",
    "a save or a savepoint in this transaction was dropped half-way, or while another statement ran; roll back and start again",
    "a failed or dropped save, or a dropped savepoint, has undone a write that ran concurrently in this transaction; roll back and start again",
];
const DROPPED: u8 = 1;
const ROLLED_BACK: u8 = 2;
const WRONG_ORDER: u8 = 3;
const NO_SAVEPOINT: u8 = 4;
const INTERRUPTED: u8 = 5;
const ENDED: u8 = 6;
const LOST_SAVEPOINT: u8 = 7;
const UNDONE_WRITE: u8 = 8;

/// The state that a transaction shares with all its savepoints.
#[derive(Debug, Default)]
struct Health {
    /// The code for why the transaction is unusable, such as [`ROLLED_BACK`], or 0 if it is usable.
    damage: AtomicU8,
    /// A lock held while a savepoint is created or ended. During that time `damage` is [`DROPPED`], which
    /// stays set if the operation is cancelled.
    changing: tokio::sync::Mutex<()>,
    /// The number of open levels: the transaction plus its open savepoints.
    open: AtomicUsize,
    /// A bit for each open savepoint that contains a write of an outer level, which its rollback would undo too.
    outer_writes: AtomicU64,
    /// Whether a statement failed, or may have. PostgreSQL then reports success for a COMMIT that stores nothing.
    has_failed: AtomicBool,
    /// Whether the last statement was a streamed query, whose completion and errors this wrapper can't
    /// observe.
    has_stream: AtomicBool,
    /// Whether the transaction may have stored events in a way that doesn't name their outbox, such as SQL or a trigger.
    has_events: AtomicBool,
    /// The outboxes to which the library has appended due events. `None` if it has appended no event at all.
    appended: Mutex<Option<DueOutboxes>>,
}

/// One level of a transaction: the transaction itself, or a savepoint in it.
///
/// SeaORM addresses levels by their depth, not by a handle. A level that ends while a deeper one is open would end that one
/// instead. That is rejected, and the whole transaction becomes unusable.
#[derive(Debug)]
pub(super) struct Level {
    health: Arc<Health>,
    /// The nesting depth: 1 for the transaction itself, and more for savepoints.
    depth: usize,
    /// Whether a save has created this savepoint.
    is_of_save: bool,
    /// The number of writes on this level that have begun, and whose events aren't stored yet.
    open_writes: AtomicUsize,
    /// Whether such a write or an append was cancelled. Only the rollback of this level removes its rest.
    is_half_written: AtomicBool,
}

/// What a statement belongs to, as far as its transaction can tell.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Append,
    /// A save that has no savepoint of SeaORM, such as `append_for`.
    Save,
    Other,
}

fn bit_of(depth: usize) -> u64 {
    1 << depth.min(63)
}

impl Level {
    pub(super) fn top() -> Self {
        Self::new(Arc::default(), false)
    }

    /// Creates the level for a new savepoint in this transaction.
    pub(super) fn savepoint(&self, is_of_save: bool) -> Self {
        self.record_write();
        Self::new(self.health.clone(), is_of_save)
    }

    fn new(health: Arc<Health>, is_of_save: bool) -> Self {
        let depth = health.open.fetch_add(1, SeqCst) + 1;
        Self { health, depth, is_of_save, open_writes: 0.into(), is_half_written: false.into() }
    }

    pub(super) fn is_savepoint(&self) -> bool {
        self.depth > 1
    }

    /// Returns an error if the transaction is unusable.
    pub(super) fn check(&self) -> Result<(), DbErr> {
        if self.is_half_written.load(SeqCst) {
            self.health.record_damage(LOST_SAVEPOINT);
        }
        match self.health.damage.load(SeqCst) {
            0 => Ok(()),
            damage => Err(DbErr::Custom(DAMAGE_MESSAGES[usize::from(damage) - 1].to_owned())),
        }
    }

    /// Waits for any concurrent savepoint operation, and then returns an error if the transaction is
    /// unusable.
    pub(super) async fn wait_and_check(&self) -> Result<(), DbErr> {
        if self.health.damage.load(SeqCst) != DROPPED {
            return self.check();
        }
        let _changing = self.health.changing.lock().await;
        self.check()
    }

    /// Records that the database rolled back the whole transaction.
    pub(super) fn set_rolled_back(&self) {
        self.health.record_damage(ROLLED_BACK);
    }

    /// Records that the transaction has ended, so that further statements are rejected.
    pub(super) fn set_ended(&self) {
        self.health.record_damage(ENDED);
    }

    /// Marks the transaction as unusable because a statement that had to complete was cancelled.
    pub(super) fn set_interrupted(&self) {
        self.health.record_damage(INTERRUPTED);
    }

    /// Marks the transaction as unusable because SeaORM has lost count of its savepoints.
    pub(super) fn set_lost_savepoint(&self) {
        self.health.record_damage(LOST_SAVEPOINT);
    }

    /// Records that this level has written, inside any deeper savepoints that are open.
    pub(super) fn record_write(&self) {
        for depth in self.depth + 1..=self.health.open.load(SeqCst) {
            self.health.outer_writes.fetch_or(bit_of(depth), SeqCst);
        }
    }

    /// Forgets the writes of outer levels in this savepoint, and returns whether there are any.
    fn take_outer_writes(&self) -> bool {
        self.health.outer_writes.fetch_and(!bit_of(self.depth), SeqCst) & bit_of(self.depth) != 0
    }

    /// Counts a write that has begun, or with a negative `change` one that has ended.
    fn count_open_writes(&self, change: isize) {
        let _ = self.open_writes.try_update(SeqCst, SeqCst, |open| open.checked_add_signed(change));
    }

    /// Records the result of a statement that may write. No hook follows a row that the database rejects, so that ends its write.
    pub(super) fn record_result(&self, is_ok: bool, open_writes: isize) {
        if is_ok {
            self.record_write();
        }
        self.count_open_writes(if is_ok { open_writes } else { -1 });
    }

    /// Applies the notice that a hook has just sent, if any.
    pub(super) fn take_notice(&self) {
        match Notice::take() {
            Some(Notice::WriteBegins) => self.count_open_writes(1),
            Some(Notice::WriteEnds) => self.count_open_writes(-1),
            Some(Notice::Cancelled) => self.is_half_written.store(true, SeqCst),
            None => {}
        }
    }

    /// Whether the database rolled back the whole transaction.
    pub(super) fn is_rolled_back(&self) -> bool {
        self.health.damage.load(SeqCst) == ROLLED_BACK
    }

    /// Returns an error unless this transaction or savepoint can be committed: it must be usable, and contain no open
    /// savepoint.
    pub(super) fn check_end(&self) -> Result<(), DbErr> {
        if self.health.open.load(SeqCst) != self.depth {
            self.health.record_damage(WRONG_ORDER);
        }
        self.check()
    }

    /// Runs an operation that creates or ends a savepoint, or commits. Cancelling it makes the transaction
    /// unusable.
    async fn guarded<T>(&self, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
        let _changing = self.health.changing.lock().await;
        self.check()?;
        self.health.record_damage(DROPPED);
        let result = work.await;
        let _ = self.health.damage.compare_exchange(DROPPED, 0, SeqCst, SeqCst);
        self.track(result)
    }

    /// Runs the rollback of this savepoint. The application's own may undo writes of outer levels, but that of a failed save may not.
    pub(super) async fn undo(&self, rollback: impl Future<Output = Result<(), DbErr>>) -> Result<(), DbErr> {
        let result = self.guarded(rollback).await;
        if self.take_outer_writes() && self.is_of_save {
            self.health.record_damage(UNDONE_WRITE);
        }
        result
    }

    /// Runs the commit of this level, which keeps the writes of outer levels.
    pub(super) async fn end(&self, end: impl Future<Output = Result<(), DbErr>>) -> Result<(), DbErr> {
        let result = self.guarded(end).await;
        self.take_outer_writes();
        result
    }

    /// Runs a statement. Cancelling it makes the transaction unusable if it is an append. If it is another step of a save, or
    /// lies between a row and its events, only this level can't be committed. Other statements can run concurrently.
    pub(super) async fn uninterrupted<T>(&self, step: Step, work: impl Future<Output = T>) -> T {
        let guard = DropGuard::new((), |()| {
            if step == Step::Append {
                self.set_interrupted();
            } else if step == Step::Save || self.open_writes.load(SeqCst) > 0 {
                self.is_half_written.store(true, SeqCst);
            }
        });
        let output = work.await;
        DropGuard::dismiss(guard);
        output
    }

    /// Runs an operation that creates a savepoint, and marks the transaction as unusable if it fails. SeaORM
    /// then rolls back the enclosing level, so later statements would autocommit.
    pub(super) async fn create_savepoint<T>(
        &self,
        begin: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        self.guarded(begin).await.inspect_err(|_| self.health.record_damage(NO_SAVEPOINT))
    }

    /// Records that a statement may have failed, so that the commit first checks whether the transaction was
    /// aborted.
    pub(super) fn set_may_have_failed(&self) {
        self.health.has_failed.store(true, SeqCst);
    }

    /// Records that the transaction may have stored events, so that its commit wakes the relays.
    pub(super) fn set_may_have_events(&self) {
        self.health.has_events.store(true, SeqCst);
    }

    pub(super) fn set_stream(&self, has_stream: bool) {
        self.health.has_stream.store(has_stream, SeqCst);
    }

    pub(super) fn has_stream(&self) -> bool {
        self.health.has_stream.load(SeqCst)
    }

    /// Records an append of the library, with the outboxes in which its events are due.
    pub(super) fn add_appended(&self, due: &DueOutboxes) {
        self.health.appended.lock().get_or_insert_default().add(due);
    }

    /// After the commit, wakes the relays of the appended events, or all relays if events may have been stored in another way.
    pub(super) fn wake_relays(&self) {
        match &*self.health.appended.lock() {
            Some(due) => due.wake(),
            None if self.health.has_events.load(SeqCst) => outbox_core::wake_relays(),
            None => {}
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.health.has_failed.load(SeqCst)
    }

    /// Records a failed `result`, and returns it unchanged. An error that rolled back the whole transaction
    /// makes it unusable, because later statements would autocommit.
    pub(super) fn track<T>(&self, result: Result<T, DbErr>) -> Result<T, DbErr> {
        result.inspect_err(|error| {
            self.set_may_have_failed();
            if undoes_transaction(error) {
                self.set_rolled_back();
            }
        })
    }
}

impl Health {
    /// Records why the transaction is unusable, keeping the first reason. Only [`ROLLED_BACK`] and [`ENDED`]
    /// replace the provisional [`DROPPED`] of a running operation.
    fn record_damage(&self, damage: u8) {
        let _ = self.damage.try_update(SeqCst, SeqCst, |known| {
            (known == 0 || (known == DROPPED && matches!(damage, ROLLED_BACK | ENDED))).then_some(damage)
        });
    }
}

impl Drop for Level {
    fn drop(&mut self) {
        if self.health.open.fetch_sub(1, SeqCst) != self.depth {
            self.health.record_damage(WRONG_ORDER);
        }
        if self.take_outer_writes() {
            self.health.record_damage(UNDONE_WRITE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Level;
    use sea_orm::DbErr;
    use std::future::Future as _;

    fn no_waiting() -> std::task::Context<'static> {
        std::task::Context::from_waker(std::task::Waker::noop())
    }

    #[test]
    fn an_operation_dropped_half_way_damages_the_transaction() {
        let top = Level::top();
        let savepoint = top.savepoint(false);
        let mut endless = Box::pin(savepoint.guarded(std::future::pending::<Result<(), DbErr>>()));
        assert!(savepoint.check().is_ok(), "nothing was sent yet");
        assert!(endless.as_mut().poll(&mut no_waiting()).is_pending());
        drop(endless);
        assert!(top.check().is_err());
    }

    #[test]
    fn a_failed_operation_leaves_the_transaction_usable() {
        let top = Level::top();
        let failed = top.guarded(std::future::ready(Err::<(), _>(DbErr::Custom("no".to_owned()))));
        assert!(std::pin::pin!(failed).poll(&mut no_waiting()).is_ready());
        assert!(top.check().is_ok());
    }

    #[test]
    fn a_savepoint_that_cannot_be_created_damages_the_transaction() {
        let top = Level::top();
        let failed = top.create_savepoint(std::future::ready(Err::<(), _>(DbErr::Custom("no".to_owned()))));
        assert!(std::pin::pin!(failed).poll(&mut no_waiting()).is_ready());
        assert!(top.check_end().is_err());
    }

    #[test]
    fn a_level_ends_only_after_those_within_it() {
        let top = Level::top();
        let first = top.savepoint(false);
        let second = top.savepoint(false);
        assert!(second.check_end().is_ok());
        drop(second);
        assert!(top.check().is_ok());
        assert!(top.check_end().is_err(), "the first savepoint is open");
        assert!(first.check_end().is_err(), "its rollback would end the wrong savepoint");
    }

    #[test]
    fn a_savepoint_that_outlives_its_transaction_is_not_committed() {
        let top = Level::top();
        let savepoint = top.savepoint(false);
        drop(top);
        assert!(savepoint.check_end().is_err());
    }
}
