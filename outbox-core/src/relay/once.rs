//! Calls handlers with [`AtMostOnce`]: records each call before it begins, and decides what an unfinished record means.
//!
//! A record with an uncertain effect prevents all further calls for its event. It is deleted only when an operator
//! replays the dead letter that reports it.

use super::shared::RelayShared;
use crate::{
    handler::{AtMostOnce, ErasedHandler, Happened, MessageContext, run_handler},
    origin::log,
    router::Entry,
    row::{ClaimedRow, ErrorClass, Failure, HandlerReport, LeaseToken, NOT_CALLED},
    store::{Effect, EffectChange, EffectState, STORE_TIMEOUT, StoreError, with_time_limit},
};
use chrono::{SubsecRound, Utc};

/// The most attempts to record the end of a call, before the relay continues without the record.
const MAX_RECORD_ATTEMPTS: usize = 3;

const UNFINISHED: &str = "an earlier call has ended without a result";

/// One attempt to call a handler that takes [`AtMostOnce`].
pub(super) struct AtMostOnceCall<'a> {
    pub(super) shared: &'a RelayShared,
    pub(super) entry: &'a Entry,
    pub(super) message: &'a MessageContext,
}

/// Turns the failure of a call that may have had its effect into a dead letter.
pub(super) fn uncertain(failure: &Failure) -> Failure {
    let advice = "the effect may have happened; check that, then skip the event, or replay it to call the handler again";
    Failure::new(ErrorClass::Uncertain, &format!("{advice}: {}", failure.error))
}

async fn change_effect(
    shared: &RelayShared,
    change: &EffectChange<'_>,
) -> Result<Option<Effect>, StoreError> {
    with_time_limit(STORE_TIMEOUT, shared.store.change_effect(change)).await
}

/// Marks as uncertain the at-most-once calls that earlier claims of a row began and never finished, and returns a
/// failure for each. Used for rows that end without calling their `handlers` again.
pub(super) async fn unfinished_calls(
    shared: &RelayShared,
    handlers: &[usize],
    row: &ClaimedRow,
) -> Result<Vec<HandlerReport>, StoreError> {
    let mut reports = Vec::new();
    for handler in handlers {
        let entry = shared.router.entry(*handler);
        if !entry.is_once || row.claims <= 1 {
            continue;
        }
        let read =
            EffectChange { message_id: row.envelope.message_id, handler: &entry.id, from: None, to: None };
        let Some(earlier) =
            change_effect(shared, &read).await?.filter(|earlier| earlier.state != EffectState::Done)
        else {
            continue;
        };
        let reported = Effect { state: EffectState::Uncertain, replay: row.replay, ..earlier };
        change_effect(shared, &EffectChange { from: Some(reported.token), to: Some(&reported), ..read })
            .await?;
        let result = Err(uncertain(&Failure::new(ErrorClass::Uncertain, UNFINISHED)));
        reports.push(HandlerReport { handler: Some(entry.id.to_string()), result });
    }
    Ok(reports)
}

impl AtMostOnceCall<'_> {
    /// Calls the handler, unless an earlier call is recorded. Returns the result, and whether the caller must convert a
    /// failure with [`uncertain`]. The failure still has its original class, so that timeouts open the circuit.
    /// Otherwise a provider that hangs would turn a whole backlog into dead letters.
    pub(super) async fn call(self) -> (Result<(), Failure>, bool) {
        let started = Effect::started(&self.entry.id, self.message.row().replay, Utc::now().trunc_subsecs(6));
        let mut from = None;
        loop {
            if crate::clock::now() >= self.message.lease_ends() {
                let failure = Failure::new(
                    ErrorClass::LeaseExpired,
                    "the lease was lost before the handler could start",
                );
                return (Err(failure), false);
            }
            match self.change(from, Some(&started)).await {
                Ok(Some(stored)) if stored.token == started.token => return self.run(started).await,
                Ok(Some(earlier)) => {
                    from = Some(earlier.token);
                    if let Some(ended) = self.resolve_earlier_call(earlier).await {
                        return ended;
                    }
                }
                Ok(None) => from = None,
                Err(failure) => {
                    // The record may have been stored although the response was lost.
                    drop(self.change(Some(started.token), None).await);
                    return (Err(failure), false);
                }
            }
        }
    }

    /// Derives the result from the record of an earlier call. Returns `None` if the external provider confirms that the
    /// earlier call had no effect, so that the handler can be called again.
    async fn resolve_earlier_call(&self, earlier: Effect) -> Option<(Result<(), Failure>, bool)> {
        let failure = match (earlier.state, &self.entry.ask) {
            (EffectState::Done, _) => return Some((Ok(()), false)),
            (EffectState::Started, Some(ask)) => {
                let answer = AtMostOnce::default();
                match self.invoke(&**ask, &answer).await {
                    Ok(()) => {
                        let receipt = Some(answer.observed().receipt?);
                        self.end(Effect { receipt, ..earlier }, Some(EffectState::Done)).await;
                        return Some((Ok(()), false));
                    }
                    Err(failure) if failure.class.is_final() => failure,
                    Err(failure) => return Some((Err(failure), false)),
                }
            }
            _ => Failure::new(ErrorClass::Uncertain, UNFINISHED),
        };
        self.end(earlier, Some(EffectState::Uncertain)).await;
        Some((Err(failure), true))
    }

    async fn run(&self, started: Effect) -> (Result<(), Failure>, bool) {
        let once = AtMostOnce::default();
        let mut result = self.invoke(&*self.entry.run, &once).await;
        let observed = once.observed();
        let state = match (&mut result, observed.happened) {
            (Ok(()), _) => Some(EffectState::Done),
            (Err(_), Happened::No) => None,
            // The next attempt finds the record, and checks with the provider.
            (Err(failure), Happened::Perhaps) if self.entry.ask.is_some() => {
                if failure.class.is_final() {
                    failure.class = ErrorClass::Transient;
                }
                return (result, false);
            }
            (Err(_), _) => Some(EffectState::Uncertain),
        };
        self.end(Effect { receipt: observed.receipt, ..started }, state).await;
        (result, state == Some(EffectState::Uncertain))
    }

    async fn invoke(&self, function: &ErasedHandler, once: &AtMostOnce) -> Result<(), Failure> {
        // The timeout counts from now.
        let message = self.message.restarted();
        let call = self.shared.new_call(self.entry, message, None);
        run_handler(function, call.with_once(once.clone())).await
    }

    /// Stores the final `state` of a call, or deletes its record for `None`. If the write fails, the record stays
    /// `Started`, which still prevents a second effect.
    async fn end(&self, effect: Effect, state: Option<EffectState>) {
        let from = effect.token;
        // A call that is reported as uncertain keeps its token, so that it can still record its success.
        let token = if state == Some(EffectState::Done) { LeaseToken::new() } else { from };
        let to = state.map(|state| Effect { state, token, replay: self.message.row().replay, ..effect });
        for _ in 0..MAX_RECORD_ATTEMPTS {
            if self.change(Some(from), to.as_ref()).await.is_ok() {
                return;
            }
        }
        log!(error, receipt = to.and_then(|to| to.receipt), "the end of a call can't be recorded");
    }

    async fn change(&self, from: Option<LeaseToken>, to: Option<&Effect>) -> Result<Option<Effect>, Failure> {
        let change =
            EffectChange { message_id: self.message.message_id(), handler: &self.entry.id, from, to };
        let not_called = |error| Failure::new(ErrorClass::Unavailable, &format!("{NOT_CALLED}{error}"));
        change_effect(self.shared, &change).await.map_err(not_called)
    }
}
