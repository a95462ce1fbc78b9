//! A store whose type is chosen while the program runs.

use super::{
    OutboxTools,
    doctor::{Diagnosis, DoctorOptions, ExpiredLease},
};
use crate::{
    archive::Archive,
    event::{EventName, MessageId},
    handler::States,
    operate::{
        BlockedKey, CatchUp, CatchUpReport, Erase, EraseReport, ListPage, ListRequest, OperateError,
        OutboxOperator, PublishAgain, RowDetails, Signals,
    },
    row::{OutboxRow, Recovery, RowId},
    store::{
        Announcement, ClaimRequest, Claimed, Control, Effect, EffectChange, Mark, MarkReport, OutboxStore,
        Pause, PermitRequest, Permits, Purge, PurgeReport, RegistryUpdate, Renewal, RenewalReport,
        RetryFailing, RetryReport, StoreError, catch_up::Step,
    },
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

type Answer<T> = Result<T, StoreError>;
type Operated<T> = Result<T, OperateError>;
type Time = DateTime<Utc>;
type Now = Option<Time>;
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Any store, behind one type. The traits of stores return `impl Future`, so they can't be `dyn` themselves.
#[derive(Clone)]
pub struct AnyStore(Arc<dyn erased::Store>);

impl AnyStore {
    /// Hides the type of a store.
    pub fn new(store: impl OutboxTools) -> Self {
        Self(Arc::new(store))
    }
}

impl fmt::Debug for AnyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The type of an argument, with one lifetime for all that it borrows.
macro_rules! argument {
    ($life:lifetime, (Option<&str>)) => { Option<&$life str> };
    ($life:lifetime, (&mut $type:ty)) => { &$life mut $type };
    ($life:lifetime, (&$type:ident<'_>)) => { &$life $type<$life> };
    ($life:lifetime, (&$type:ty)) => { &$life $type };
    ($life:lifetime, $type:ident) => { $type };
}

/// Declares a trait with the same methods that can be `dyn`, and implements the listed traits through it.
macro_rules! forward {
    ($($trait:ident { $(fn $name:ident($($argument:ident: $type:tt),*) -> $output:ty;)* } and { $($other:item)* })*) => {
        // The new trait has a module of its own, so that its methods don't collide with those of the listed traits.
        #[allow(clippy::elidable_lifetime_names, clippy::needless_lifetimes)] // Some methods have no other reference.
        mod erased {
            use super::*;

            pub(super) trait Store: fmt::Debug + Send + Sync {
                $($(fn $name<'a>(&'a self, $($argument: argument!('a, $type)),*) -> Boxed<'a, $output>;)*)*
                fn claims_at_once(&self) -> bool;
                fn has_archive(&self) -> bool;
                fn command(&self, arguments: &str) -> String;
                fn archived_to(&self, archive: Archive) -> AnyStore;
            }

            impl<S: OutboxTools> Store for S {
                $($(fn $name<'a>(&'a self, $($argument: argument!('a, $type)),*) -> Boxed<'a, $output> {
                    Box::pin($trait::$name(self, $($argument),*))
                })*)*

                fn claims_at_once(&self) -> bool {
                    OutboxStore::claims_at_once(self)
                }

                fn has_archive(&self) -> bool {
                    OutboxStore::has_archive(self)
                }

                fn command(&self, arguments: &str) -> String {
                    OutboxTools::command(self, arguments)
                }

                fn archived_to(&self, archive: Archive) -> AnyStore {
                    AnyStore::new(OutboxTools::archived_to(self.clone(), archive))
                }
            }
        }

        $(impl $trait for AnyStore {
            $(async fn $name(&self, $($argument: argument!('_, $type)),*) -> $output {
                self.0.$name($($argument),*).await
            })*
            $($other)*
        })*
    };
}

forward! {
    OutboxStore {
        fn check() -> Answer<()>;
        fn check_setup() -> Answer<()>;
        fn warn_of_setup() -> ();
        fn check_states(states: (&States)) -> Answer<()>;
        fn claim(request: (&ClaimRequest<'_>)) -> Answer<Claimed>;
        fn claim_ordered(request: (&ClaimRequest<'_>), recovery: Recovery) -> Answer<Claimed>;
        fn recover(request: (&ClaimRequest<'_>), recovery: Recovery) -> Answer<Claimed>;
        fn mark(marks: (&[Mark]), now: Now) -> Answer<MarkReport>;
        fn renew(renewal: (&Renewal<'_>)) -> Answer<RenewalReport>;
        fn retry_failing(request: (&RetryFailing<'_>)) -> Answer<RetryReport>;
        fn purge(purge: (&Purge)) -> Answer<PurgeReport>;
        fn catch_up_step(step: (&mut Step)) -> Answer<()>;
        fn announce(announcement: (&Announcement<'_>)) -> Answer<()>;
        fn withdraw(relay: (&str)) -> Answer<()>;
        fn control(now: Now) -> Answer<Control>;
        fn update_registry(update: (&RegistryUpdate<'_>)) -> Answer<u64>;
        fn open_queue_keys(keys: (&BTreeSet<String>)) -> Answer<BTreeSet<String>>;
        fn take_permits(request: (&PermitRequest<'_>)) -> Answer<Permits>;
        fn change_effect(change: (&EffectChange<'_>)) -> Answer<Option<Effect>>;
        fn unfinished_events() -> Answer<BTreeSet<EventName>>;
        fn correct_due_times(now: Now) -> Answer<u64>;
        fn age_of(id: RowId, now: Now) -> Answer<Option<Duration>>;
        fn find(id: MessageId) -> Answer<Option<OutboxRow>>;
    } and {
        fn claims_at_once(&self) -> bool {
            self.0.claims_at_once()
        }

        fn has_archive(&self) -> bool {
            self.0.has_archive()
        }
    }

    OutboxOperator {
        fn replay(id: RowId, by: (&str), reason: (Option<&str>)) -> Operated<RowId>;
        fn replay_all_handlers(id: RowId, by: (&str), reason: (Option<&str>)) -> Operated<RowId>;
        fn process_again(id: RowId, by: (&str), reason: (Option<&str>)) -> Operated<RowId>;
        fn publish_again(request: (&PublishAgain<'_>), by: (&str), reason: (Option<&str>)) -> Operated<u64>;
        fn catch_up(request: (&CatchUp<'_>), by: (&str), reason: (Option<&str>)) -> Operated<CatchUpReport>;
        fn erase(request: (&Erase<'_>)) -> Operated<EraseReport>;
        fn erase_messages(request: (&Erase<'_>), messages: (&[MessageId])) -> Answer<u64>;
        fn retire(handler: (&str), event: (Option<&str>), by: (&str)) -> Operated<u64>;
        fn skip_at(id: RowId, by: (&str), reason: (Option<&str>), now: Now) -> Operated<()>;
        fn retry_now_at(id: RowId, now: Now) -> Operated<()>;
        fn release_at(id: RowId, now: Now) -> Operated<()>;
        fn blocked_keys_at(limit: u32, now: Now) -> Answer<Vec<BlockedKey>>;
        fn signals_at(now: Now) -> Answer<Signals>;
        fn list(request: (&ListRequest<'_>)) -> Answer<ListPage>;
        fn show(id: RowId, contents: bool) -> Operated<RowDetails>;
        fn pause(pause: (&Pause), by: (&str), reason: (Option<&str>)) -> Operated<()>;
        fn resume(pause: (&Pause)) -> Operated<bool>;
    } and {}

    OutboxTools {
        fn clock() -> Answer<Time>;
        fn purgeable(purge: (&Purge)) -> Answer<u64>;
        fn forget_program(program: (&str)) -> Answer<bool>;
        fn end_archive() -> Answer<()>;
        fn examine(options: (&DoctorOptions)) -> Answer<Diagnosis>;
        fn signals_up_to(limit: u32) -> Answer<Signals>;
        fn unavailable_error(stored: (&EventName)) -> Answer<Option<String>>;
        fn expired_leases(stored: (&EventName), at: Time) -> Answer<Vec<ExpiredLease>>;
        fn stored_ahead(now: Now) -> Answer<Vec<RowId>>;
    } and {
        fn command(&self, arguments: &str) -> String {
            self.0.command(arguments)
        }

        fn archived_to(self, archive: Archive) -> Self {
            self.0.archived_to(archive)
        }
    }
}
