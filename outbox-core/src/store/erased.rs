//! Type erasure for stores. The traits of stores return `impl Future`, so they can't be `dyn` themselves.

use super::{
    Announcement, ClaimRequest, Claimed, Control, Effect, EffectChange, Mark, MarkReport, OutboxStore,
    PermitRequest, Permits, Purge, PurgeReport, RegistryUpdate, Renewal, RenewalReport, RetryFailing,
    RetryReport, ScheduleAdvance, ScheduleCursors, StoreError, catch_up::Step,
};
use crate::{
    event::{EventName, MessageId},
    handler::States,
    row::{OutboxRow, Recovery, RowId},
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, future::Future, pin::Pin, sync::Arc, time::Duration};

pub(crate) type StoreResult<T> = Result<T, StoreError>;
pub(crate) type Now = Option<DateTime<Utc>>;
pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A type-erased [`OutboxStore`]. It keeps the relay's internals non-generic, so they aren't compiled again in each application.
#[derive(Clone)]
pub(crate) struct DynStore(Arc<dyn methods::Store>);

impl DynStore {
    pub(crate) fn new(store: Arc<impl OutboxStore>) -> Self {
        Self(store)
    }
}

/// Expands to an argument type in which every borrow has the given lifetime.
macro_rules! argument {
    ($life:lifetime, (Option<&str>)) => { Option<&$life str> };
    ($life:lifetime, (&mut $type:ty)) => { &$life mut $type };
    ($life:lifetime, (&$type:ident<'_>)) => { &$life $type<$life> };
    ($life:lifetime, (&$type:ty)) => { &$life $type };
    ($life:lifetime, $type:ident) => { $type };
}

/// Declares `methods::Store`, a dyn-compatible copy of the listed traits, and implements those traits for a wrapper
/// around it. `OutboxStore` is always included, so the caller must import the types that its methods use.
macro_rules! forward {
    (@all $wrapper:ident($bound:ident $(, $base:ident)?)
        $($(#[$lint:meta])? $trait:ident { $(fn $name:ident($($argument:ident: $type:tt),*) -> $output:ty;)* } and { $($other:item)* })*
    ) => {
        // `Store` repeats the names of the listed traits' methods. In a separate module, it makes no call ambiguous.
        #[allow(clippy::elidable_lifetime_names, clippy::needless_lifetimes)] // Some methods have no other reference.
        mod methods {
            use super::*;

            pub(super) trait Store: $($base +)? Send + Sync {
                $($(fn $name<'a>(&'a self, $($argument: argument!('a, $type)),*) -> Boxed<'a, $output>;)*)*
                fn claims_at_once(&self) -> bool;
                fn has_archive(&self) -> bool;
                fn origin(&self) -> $crate::origin::Origin;
                fn outbox_name(&self) -> Option<$crate::wake::OutboxName>;
            }

            impl<S: $bound> Store for S {
                $($(fn $name<'a>(&'a self, $($argument: argument!('a, $type)),*) -> Boxed<'a, $output> {
                    Box::pin($trait::$name(self, $($argument),*))
                })*)*

                fn claims_at_once(&self) -> bool {
                    OutboxStore::claims_at_once(self)
                }

                fn has_archive(&self) -> bool {
                    OutboxStore::has_archive(self)
                }

                fn origin(&self) -> $crate::origin::Origin {
                    OutboxStore::origin(self)
                }

                fn outbox_name(&self) -> Option<$crate::wake::OutboxName> {
                    OutboxStore::outbox_name(self)
                }
            }
        }

        $($(#[$lint])?
        impl $trait for $wrapper {
            $(async fn $name(&self, $($argument: argument!('_, $type)),*) -> $output {
                self.0.$name($($argument),*).await
            })*
            $($other)*
        })*
    };
    ($wrapper:ident $bounds:tt $($further_traits:tt)*) => {
        forward! {
            @all $wrapper $bounds
            #[warn(clippy::missing_trait_methods)]
            OutboxStore {
                fn check() -> StoreResult<()>;
                fn check_setup() -> StoreResult<()>;
                fn warn_of_setup() -> ();
                fn check_states(states: (&States)) -> StoreResult<()>;
                fn claim(request: (&ClaimRequest<'_>)) -> StoreResult<Claimed>;
                fn claim_ordered(request: (&ClaimRequest<'_>), recovery: Recovery) -> StoreResult<Claimed>;
                fn recover(request: (&ClaimRequest<'_>), recovery: Recovery) -> StoreResult<Claimed>;
                fn may_have_due_rows(routes: (&[EventName]), now: Now) -> StoreResult<bool>;
                fn mark(marks: (&[Mark]), now: Now) -> StoreResult<MarkReport>;
                fn renew(renewal: (&Renewal<'_>)) -> StoreResult<RenewalReport>;
                fn retry_failing(request: (&RetryFailing<'_>)) -> StoreResult<RetryReport>;
                fn purge(purge: (&Purge)) -> StoreResult<PurgeReport>;
                fn catch_up_step(step: (&mut Step)) -> StoreResult<()>;
                fn announce(announcement: (&Announcement<'_>)) -> StoreResult<()>;
                fn withdraw(relay: (&str)) -> StoreResult<()>;
                fn control(now: Now) -> StoreResult<Control>;
                fn update_registry(update: (&RegistryUpdate<'_>)) -> StoreResult<u64>;
                fn open_queue_keys(keys: (&BTreeSet<String>)) -> StoreResult<BTreeSet<String>>;
                fn take_permits(request: (&PermitRequest<'_>)) -> StoreResult<Permits>;
                fn change_effect(change: (&EffectChange<'_>)) -> StoreResult<Option<Effect>>;
                fn schedule_cursors() -> StoreResult<ScheduleCursors>;
                fn unfinished_rows(message: MessageId) -> StoreResult<Vec<(RowId, EventName)>>;
                fn advance_schedule(advance: (&ScheduleAdvance<'_>)) -> StoreResult<bool>;
                fn unfinished_events() -> StoreResult<BTreeSet<EventName>>;
                fn correct_due_times(now: Now) -> StoreResult<u64>;
                fn age_of(id: RowId, now: Now) -> StoreResult<Option<Duration>>;
                fn find(id: MessageId) -> StoreResult<Option<OutboxRow>>;
            } and {
                fn claims_at_once(&self) -> bool {
                    self.0.claims_at_once()
                }

                fn has_archive(&self) -> bool {
                    self.0.has_archive()
                }

                fn origin(&self) -> $crate::origin::Origin {
                    self.0.origin()
                }

                fn outbox_name(&self) -> Option<$crate::wake::OutboxName> {
                    self.0.outbox_name()
                }
            }
            $($further_traits)*
        }
    };
}

pub(crate) use {argument, forward};

forward!(DynStore(OutboxStore));
