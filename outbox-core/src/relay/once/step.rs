//! One attempt of a handler with a `Step`.
//!
//! The step decides what its own errors mean, whatever the handler or a layer makes of them. Otherwise a handler that
//! logs an error and returns `Ok` would hide a call that may have had its effect.

use super::{Next, Outcome, overtaken, record::Record, store_failure, too_late, waiting};
use crate::{
    clock,
    handler::{HandlerError, MessageContext, StepFunctions, StepRunner, StepSlot, run_handler},
    origin::log,
    relay::shared::RelayShared,
    router::Entry,
    row::{ErrorClass, Failure, LeaseToken, NOT_CALLED},
    store::{Effect, STORE_TIMEOUT, StoreError},
    tuning::MIN_ASK_INTERVAL,
};
use async_trait::async_trait;
use chrono::{DateTime, SecondsFormat, Utc};
use std::{fmt, sync::Arc, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout, timeout_at},
};

const CANCELLED: &str = "the handler has cancelled its step during the call";
const NOT_REACHED: &str = "the handler has returned without its step, although an earlier call has no result";
const NOT_USED: &str = "the handler has returned without its step, although an earlier call has a result that no commit is known \
    to have used; put its checks after the step";
const UNFINISHED: &str = "an earlier call has ended without a result";
const NOT_AWAITED: &str =
    "a task of the handler uses its step after the handler's end; await the task in the handler";
const NOTHING_FOUND: &str =
    "the provider has no result of the last call after the settling time, so that call has failed";
const UNREADABLE: &str = "its result couldn't be stored, or no longer decodes; let the step read it or ask for it, \
    then replay the event";

/// Runs the handler, unless it has finished before.
pub(in crate::relay) async fn attempt(
    shared: &RelayShared,
    entry: &Entry,
    message: &MessageContext,
) -> Outcome {
    let mut record = Record::new(shared, &entry.id, message.row());
    match record.read().await {
        Err(error) => return (Err(store_failure(&error)), Next::Ordinary),
        Ok(()) if record.is_done() => return (Ok(()), Next::Ordinary),
        Ok(()) if message.row().is_too_late() && !record.is_unfinished() => {
            return (Err(too_late()), Next::Postponed);
        }
        Ok(()) => {}
    }

    // The timeout counts from now.
    let message = message.restarted();
    let state = StepState {
        message: message.clone(),
        record,
        has_transaction: entry.has_transaction,
        is_test: shared.is_test,
        is_result_used: false,
        halt: None,
        if_cancelled: None,
        is_over: false,
    };
    let runner = Arc::new(SharedStep(Mutex::new(state)));
    let call = shared.new_call(entry, message.clone(), None).with_step(StepSlot::new(runner.clone()));
    let verdicts = call.verdicts().clone();
    let result = run_handler(&*entry.run, call).await;

    let Ok(mut state) = timeout(STORE_TIMEOUT, runner.0.lock()).await else {
        return (Err(waiting(NOT_AWAITED, MIN_ASK_INTERVAL)), Next::Postponed);
    };
    state.is_over = true;
    // A transaction that the handler has ended itself needs an operator, whatever the step did.
    let (result, mut next) =
        if verdicts.uncertainty().is_some() { (result, Next::Ordinary) } else { state.judge(result) };
    match &result {
        Ok(()) if state.is_result_unused() => {
            log!(
                warn,
                "the handler has returned without its step, so the result of an earlier call went unused"
            );
            state.record.finish(Some(Effect::UNUSED.to_owned()));
        }
        // No later attempt needs the result, and `erase` wouldn't find it once the event is purged.
        Ok(()) => state.record.finish(None),
        // The handler doesn't run again, even if the row goes on for others.
        Err(failure)
            if failure.class.is_final() && next == Next::Ordinary && state.record.is_unfinished() =>
        {
            next = state.record.give_up();
        }
        Err(_) => {}
    }
    state.record.close(&message).await;
    (result, next)
}

/// The step that all calls of the handler in one attempt share. If a layer runs them concurrently, they take turns.
struct SharedStep(Mutex<StepState>);

impl fmt::Debug for SharedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedStep")
    }
}

#[async_trait]
impl StepRunner for SharedStep {
    async fn run(&self, step: &mut dyn StepFunctions) -> Result<(), HandlerError> {
        let mut state = self.0.lock().await;
        if state.is_over {
            return Err(HandlerError::terminal(NOT_AWAITED));
        }
        state.halt = None;
        state.if_cancelled = None;
        match state.record.known().cloned() {
            None => state.call(step).await,
            Some(_) if state.record.is_done() => Err(state.halt(overtaken(), Next::Postponed)),
            Some(earlier) if earlier.result_json().is_some_and(|json| step.restore(&json)) => Ok(()),
            Some(earlier) => state.ask(step, &earlier).await,
        }
    }

    async fn check(&self, has_result: bool) -> Result<(), HandlerError> {
        let mut state = self.0.lock().await;
        state.is_result_used = has_result;
        state.judge(Ok(())).0.map_err(HandlerError::of_failure)
    }
}

#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
struct StepState {
    message: MessageContext,
    record: Record,
    has_transaction: bool,
    /// Whether the test kit runs the handler.
    is_test: bool,
    /// Whether the handler's last successful call has got the result.
    is_result_used: bool,
    /// The failure with which the step has ended the attempt.
    halt: Option<(Failure, Next)>,
    /// The meaning of the attempt's failure if the running call never returns.
    if_cancelled: Option<Next>,
    is_over: bool,
}

impl StepState {
    /// Combines the handler's result with that of its step.
    fn judge(&self, result: Result<(), Failure>) -> Outcome {
        match (&self.halt, self.if_cancelled) {
            (Some((failure, next)), _) => (Err(failure.clone()), *next),
            (None, Some(next)) => (result.and(Err(Failure::new(ErrorClass::Transient, CANCELLED))), next),
            (None, None) if result.is_ok() && self.record.is_unfinished() && !self.record.has_result() => {
                (Err(Failure::new(ErrorClass::Uncertain, NOT_REACHED)), Next::Ordinary)
            }
            // Without `Tx`, an earlier attempt may have used the result before it crashed.
            (None, None) if result.is_ok() && self.has_transaction && self.is_result_unused() => {
                (Err(Failure::new(ErrorClass::Uncertain, NOT_USED)), Next::Ordinary)
            }
            (None, None) => (result, Next::Ordinary),
        }
    }

    fn is_result_unused(&self) -> bool {
        self.record.has_result() && !self.is_result_used
    }

    /// Ends the attempt with a failure, and returns the error for the handler.
    fn halt(&mut self, failure: Failure, next: Next) -> HandlerError {
        let class = if matches!(next, Next::Uncertain(_)) { ErrorClass::Uncertain } else { failure.class };
        self.halt = Some((failure.clone(), next));
        HandlerError::of_failure(Failure { class, ..failure })
    }

    fn store_failed(&mut self, error: &StoreError) -> HandlerError {
        self.halt(store_failure(error), Next::Ordinary)
    }

    /// Records a call, makes it, and records how it has ended.
    async fn call(&mut self, step: &mut dyn StepFunctions) -> Result<(), HandlerError> {
        // The store's clock is read later, so its time plus a duration since `began` is never too early.
        let began = Instant::now();
        let limit = self.message.shared_deadline().timeout();
        let settling_time = step.asks_for();
        let token = |end: Duration| Effect::step_token(settling_time.map(|time| end.saturating_add(time)));
        self.begin(token(limit)).await?;

        let next = if settling_time.is_some() { Next::Ask } else { self.record.give_up() };
        self.if_cancelled = Some(next);
        // The handler's own deadline can be paused, but the call must end by the time that is recorded.
        let ended = timeout_at(began + limit, step.call(self.message.message_id())).await;
        self.if_cancelled = None;
        let failure = match ended {
            Ok(Ok(result)) => {
                self.store_result(step, result).await;
                return Ok(());
            }
            Ok(Err(error)) if error.allows_another_call() => {
                self.record.withdraw();
                return Err(error);
            }
            Ok(Err(error)) => error.into_failure(),
            Err(_) => Failure::new(ErrorClass::Timeout, "the call took longer than the handler's timeout"),
        };
        if settling_time.is_some() {
            self.record.update(token(began.elapsed()), None);
        }
        Err(self.halt(failure, next))
    }

    /// Commits the record of a new call. Fails if the call mustn't be made.
    async fn begin(&mut self, token: LeaseToken) -> Result<(), HandlerError> {
        if self.message.row().is_too_late() {
            return Err(self.halt(too_late(), Next::Postponed));
        }
        let now = self.record.store_clock().await.map_err(|error| self.store_failed(&error))?;
        if !self.record.begin(token, now).await.map_err(|error| self.store_failed(&error))? {
            return Err(self.halt(overtaken(), Next::Postponed));
        }
        if clock::now() >= self.message.lease_ends().min(self.message.deadline()) {
            self.record.withdraw();
            let text = "the handler's timeout or its lease was over before its step could begin";
            return Err(self.halt(Failure::new(ErrorClass::Timeout, text), Next::Ordinary));
        }
        Ok(())
    }

    /// Asks the provider for the result of an earlier call, whose record has none that the step can use.
    async fn ask(&mut self, step: &mut dyn StepFunctions, earlier: &Effect) -> Result<(), HandlerError> {
        if step.asks_for().is_none() {
            self.record.stop_asking();
            return Err(self.give_up(earlier));
        }

        // The clock is read first, because the effect can appear while the answer is on its way.
        let now = self.record.store_clock().await.map_err(|error| self.store_failed(&error))?;
        match step.ask(self.message.message_id()).await {
            Ok(Some(result)) => {
                self.store_result(step, result).await;
                Ok(())
            }
            Ok(None) => Err(self.found_nothing(earlier, now)),
            Err(error) => {
                let failure = error.into_failure();
                let text = format!("the provider couldn't be asked for the last call: {}", failure.error);
                let error = Failure::new(failure.class, &text).error;
                Err(self.halt(Failure { error, ..failure }, Next::Ordinary))
            }
        }
    }

    /// Ends an attempt in which the provider had no result at the time `now`.
    fn found_nothing(&mut self, earlier: &Effect, now: DateTime<Utc>) -> HandlerError {
        let Some(settles_at) = self.record.known().and_then(Effect::settles_at) else {
            return self.give_up(earlier);
        };
        let failure = if now < settles_at {
            // Each wait is as long as the time since the call, so the intervals double.
            let waited = (now - earlier.started_at).to_std().unwrap_or_default();
            let left = (settles_at - now).to_std().unwrap_or_default();
            let until = settles_at.to_rfc3339_opts(SecondsFormat::Secs, true);
            let text = format!(
                "{NOT_CALLED}the provider has no result of the last call yet, and is asked until {until}"
            );
            waiting(&text, waited.max(MIN_ASK_INTERVAL).min(left))
        } else {
            self.record.withdraw();
            if self.message.row().is_too_late() {
                too_late()
            } else {
                Failure::new(ErrorClass::Transient, NOTHING_FOUND)
            }
        };
        self.halt(failure, Next::Postponed)
    }

    /// Leaves an earlier call to an operator.
    fn give_up(&mut self, earlier: &Effect) -> HandlerError {
        let next = self.record.give_up();
        let text = if earlier.has_result() { UNREADABLE } else { UNFINISHED };
        self.halt(Failure::new(ErrorClass::Uncertain, text), next)
    }

    async fn store_result(&mut self, step: &mut dyn StepFunctions, result: String) {
        if self.is_test {
            // A test then shows what a retry would lack, such as a skipped field.
            step.restore(&result);
        }
        self.record.update(Effect::step_token(None), Some(result));
        // The handler can finish without the stored result, and the end of the attempt repeats a failed write.
        drop(self.record.save().await);
    }
}
