//! The record of a handler's call for one message, as one attempt sees and changes it.

use super::Next;
use crate::{
    event::MessageId,
    handler::MessageContext,
    origin::log,
    relay::shared::RelayShared,
    row::{ClaimedRow, LeaseToken},
    store::{Effect, EffectChange, EffectState, OutboxStore, STORE_TIMEOUT, StoreError, with_time_limit},
    tuning::{MARK_RETRY_DELAY, MAX_RECORD_OUTAGE, MAX_RECORD_WAIT},
};
use chrono::{DateTime, SubsecRound, Utc};
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// The most writes of one change, after changes by others.
const MAX_WRITES: usize = 3;

const CHECK: &str =
    "the effect may have happened; check that, then skip the event, or replay it to call again";
const ASK_AGAIN: &str = "the effect may have happened; replay the event to ask the provider again, or check it and skip the event";
const HAS_HAPPENED: &str =
    "the effect has happened; a replay doesn't repeat it, and `skip` ends the event without undoing it";

/// A change applies to `known` immediately, and [`save`](Self::save) writes it. So the end of the attempt still writes
/// what a cancelled handler has found out.
pub(super) struct Record {
    store: Arc<dyn OutboxStore>,
    message_id: MessageId,
    handler: Arc<str>,
    replay: u32,
    known: Option<Effect>,
    /// What the store has, unless a write without a response has changed it.
    stored: Option<Effect>,
    /// The tokens of this attempt's changes, by which it recognises such a write.
    own_tokens: Vec<LeaseToken>,
}

impl Record {
    pub(super) fn new(shared: &RelayShared, handler: &str, row: &ClaimedRow) -> Self {
        Self {
            store: shared.store.clone(),
            message_id: row.envelope.message_id,
            handler: handler.into(),
            replay: row.replay,
            known: None,
            stored: None,
            own_tokens: Vec::new(),
        }
    }

    pub(super) fn known(&self) -> Option<&Effect> {
        self.known.as_ref()
    }

    pub(super) fn is_done(&self) -> bool {
        self.known().is_some_and(|effect| effect.state == EffectState::Done)
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.known.is_some() && !self.is_done()
    }

    pub(super) fn has_result(&self) -> bool {
        self.known().is_some_and(Effect::has_result)
    }

    pub(super) async fn store_clock(&self) -> Result<DateTime<Utc>, StoreError> {
        with_time_limit(STORE_TIMEOUT, self.store.clock()).await
    }

    pub(super) async fn read(&mut self) -> Result<(), StoreError> {
        self.stored = self.change(None, None).await?;
        self.known.clone_from(&self.stored);
        Ok(())
    }

    /// Records a call that is about to begin. Returns false if another call is recorded, which is then the known one.
    pub(super) async fn begin(&mut self, token: LeaseToken, now: DateTime<Utc>) -> Result<bool, StoreError> {
        self.save().await?;
        let started = Effect::started(&self.handler, self.replay, now.trunc_subsecs(6));
        let call = Effect { state: EffectState::Uncertain, token, ..started };
        // If the response is lost, no call is made, and the next save deletes the record.
        self.known = None;
        self.stored = Some(call.clone());
        self.stored = self.change(None, Some(&call)).await?;
        self.known.clone_from(&self.stored);
        Ok(self.known().is_some_and(|effect| effect.token == token))
    }

    /// Forgets a call that had no effect, so that another one can be made.
    pub(super) fn withdraw(&mut self) {
        self.known = None;
    }

    /// Replaces the token of an unfinished call, and gives the call its result if it has one.
    pub(super) fn update(&mut self, token: LeaseToken, result: Option<String>) {
        self.set(EffectState::Uncertain, token, result);
    }

    /// Records that the handler has finished. Without a recorded call, there is nothing to record.
    pub(super) fn finish(&mut self, receipt: Option<String>) {
        self.set(EffectState::Done, LeaseToken::new(), receipt);
    }

    fn set(&mut self, state: EffectState, token: LeaseToken, receipt: Option<String>) {
        self.own_tokens.push(token);
        self.known =
            self.known.take().map(|known| Effect { state, token, receipt, replay: self.replay, ..known });
    }

    /// Records that the handler can't ask for the result of the call, so that a replay allows another one.
    pub(super) fn stop_asking(&mut self) {
        if self.known().and_then(Effect::settles_at).is_some() {
            self.update(LeaseToken::new(), None);
        }
    }

    /// Leaves an unfinished call to an operator, and returns the advice that fits its record.
    pub(super) fn give_up(&mut self) -> Next {
        let Some(known) = &mut self.known else { return Next::Uncertain(CHECK) };
        // A replay deletes no `started` record. The token stays, so that the call can still record its success.
        known.state = EffectState::Uncertain;
        Next::Uncertain(match known.settles_at() {
            _ if known.has_result() => HAS_HAPPENED,
            Some(_) => ASK_AGAIN,
            None => CHECK,
        })
    }

    /// Writes the known record. If someone else has changed the stored record, the one that has got further stays.
    pub(super) async fn save(&mut self) -> Result<(), StoreError> {
        let token = |effect: &Option<Effect>| effect.as_ref().map(|effect| effect.token);
        let progress = |effect: &Option<Effect>| {
            effect.as_ref().map_or_default(|effect| (effect.state == EffectState::Done, effect.has_result()))
        };
        for _ in 0..MAX_WRITES {
            if self.stored == self.known {
                break;
            }
            self.stored = self.change(token(&self.stored), self.known.as_ref()).await?;
            let stored_token = token(&self.stored);
            let is_earlier_write = stored_token != token(&self.known)
                && stored_token.is_some_and(|token| self.own_tokens.contains(&token));
            if !is_earlier_write && progress(&self.stored) >= progress(&self.known) {
                self.known.clone_from(&self.stored);
            }
        }
        Ok(())
    }

    /// Writes the known record at the end of an attempt, and waits for a database that is unreachable. If that fails, the stored record
    /// still prevents another call.
    pub(super) async fn close(&mut self, message: &MessageContext) {
        let (began, lease_ends) = (Instant::now(), message.lease_ends());
        loop {
            // A renewed lease shows that the database is there, so other rows can use this call's slot.
            let limit = if message.lease_ends() > lease_ends { MAX_RECORD_WAIT } else { MAX_RECORD_OUTAGE };
            match self.save().await {
                Ok(()) => return,
                Err(error) if error.needs_setup() || began.elapsed() >= limit => {
                    return log!(error, %error, "the end of a call can't be recorded");
                }
                Err(_) => sleep(MARK_RETRY_DELAY).await,
            }
        }
    }

    async fn change(
        &self,
        from: Option<LeaseToken>,
        to: Option<&Effect>,
    ) -> Result<Option<Effect>, StoreError> {
        let change = EffectChange { message_id: self.message_id, handler: &self.handler, from, to };
        with_time_limit(STORE_TIMEOUT, self.store.change_effect(&change)).await
    }
}
