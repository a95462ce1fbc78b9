//! What calls need of their relay.

use super::HandlerGates;
use crate::{
    observe::Observers,
    store::{Effect, EffectChange, Rate, StoreError},
};
use std::future::Future;

pub(crate) trait Caller: Sync {
    fn gates(&self) -> &HandlerGates;

    fn observers(&self) -> &Observers;

    /// Takes a permit for a call that starts now, if there is one.
    fn permit(&self, id: &str, rate: Rate) -> impl Future<Output = bool> + Send;

    /// See [`OutboxStore::change_effect`](crate::OutboxStore::change_effect).
    fn change_effect(
        &self,
        change: &EffectChange<'_>,
    ) -> impl Future<Output = Result<Option<Effect>, StoreError>> + Send;

    /// Notes that a row waits for its tenant, and so has used no permit.
    fn put_off(&self, id: &str);
}
