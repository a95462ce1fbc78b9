//! The argument with which a handler makes one call that mustn't repeat. `relay::once` has its state machine.

use super::{HandlerError, finish::WeakFinishSlot};
use crate::{
    event::{MessageId, stable_json},
    mask::Opened,
    origin::log,
    tuning::SETTLING_TIME,
};
use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    any::type_name,
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

/// The most characters of a stored result, which is the size of its column on MySQL.
const MAX_RESULT_CHARS: usize = 2_000;

/// The text that is stored instead of a result that can't be. It has to stay the same, because stored records have it.
pub(crate) const NOT_STORED: &str = "(a result that was too large, or wasn't JSON)";

const BLOCKED: &str = "the handler's transaction is open, and keeps SQLite from recording the step; await the step \
    before `tx.begin()`";

type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, HandlerError>> + Send + 'a>>;
type Function<'a, T> = Box<dyn FnOnce(MessageId) -> Pending<'a, T> + Send + 'a>;

/// Lets a handler make one call that mustn't repeat, such as a payment, and stores its result.
///
/// The code before and after the step may run again, and its errors are retried as usual. Each later attempt gets the
/// stored result instead of another call. **Put checks that can end the handler after the step,** such as whether the
/// invoice is still open. Otherwise a retry can return without the result of a call that was made.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_core::{MessageId, OutboxEvent};
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// # async fn pay(_: MessageId, _: &OrderPlaced) -> std::io::Result<String> { Ok(String::new()) }
/// # async fn find_payment(_: MessageId) -> std::io::Result<Option<String>> { Ok(None) }
/// # async fn settle(_: i32, _: String) -> std::io::Result<()> { Ok(()) }
/// use outbox_seaorm::{HandlerError, Step};
///
/// async fn charge(order: OrderPlaced, step: Step) -> Result<(), HandlerError> {
///     let payment = step.once(|id| pay(id, &order)).or_ask(find_payment).await?;
///     Ok(settle(order.order_id, payment).await?)
/// }
/// ```
///
/// `Step::default()` is for a test that calls the function itself. It always makes the call, and stores nothing. Like
/// the test kit, it returns the result as a retry would read it.
#[derive(Default)]
pub struct Step {
    slot: Option<(Arc<StepSlot>, WeakFinishSlot)>,
    /// The record of the handler's call, which gets the sealed values of the result, even if another task awaits the step.
    opened: Opened,
}

impl Step {
    /// Makes the call, unless an earlier attempt may have made it. `call` gets the id of the message; send it as the
    /// reference by which [`or_ask`](StepCall::or_ask) or an operator finds the effect.
    ///
    /// | `call` | the step |
    /// | --- | --- |
    /// | returns `Ok` | stores the result as JSON, and returns it. A definite refusal, such as a declined card, belongs in the result |
    /// | returns an error with [`not_sent`](crate::ResultExt::not_sent) | returns that error, and a later attempt calls again |
    /// | returns any other error, panics or is cancelled | is uncertain. Without `or_ask`, the event becomes a dead letter of that class |
    ///
    /// A result is as private as a payload, and is deleted when the handler has finished. If its JSON has more than
    /// 2,000 characters, changes when it is read back, or no longer decodes, a later attempt can only ask for it.
    pub fn once<'a, T, E, Fut>(self, call: impl FnOnce(MessageId) -> Fut + Send + 'a) -> StepCall<'a, T>
    where
        T: Serialize + DeserializeOwned + Send + 'a,
        E: Into<HandlerError> + 'a,
        Fut: Future<Output = Result<T, E>> + Send + 'a,
    {
        StepCall {
            step: self,
            call: Some(boxed(call)),
            ask: None,
            settling_time: SETTLING_TIME,
            result: None,
        }
    }
}

/// The call of a [`Step`]. Await it to get its result, and return its error with `?`.
#[must_use = "the call is made only when it is awaited"]
pub struct StepCall<'a, T> {
    step: Step,
    call: Option<Function<'a, T>>,
    ask: Option<Function<'a, Option<T>>>,
    settling_time: Duration,
    result: Option<T>,
}

impl<'a, T: 'a> StepCall<'a, T> {
    /// Lets later attempts query the provider for the result of an uncertain call. `ask` gets the same id as the call.
    ///
    /// | `ask` returns | the step |
    /// | --- | --- |
    /// | `Ok(Some(result))` | stores the result, and returns it |
    /// | `Ok(None)` within the [settling time](Self::settling_time) | asks again at growing intervals, which uses no attempt |
    /// | `Ok(None)` after it | counts the call as a failed attempt, so the next attempt calls again |
    /// | an error | fails as usual. If the event becomes a dead letter, its class is `uncertain`, and a replay asks again |
    pub fn or_ask<E, Fut>(self, ask: impl FnOnce(MessageId) -> Fut + Send + 'a) -> Self
    where
        E: Into<HandlerError> + 'a,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'a,
    {
        Self { ask: Some(boxed(ask)), ..self }
    }

    /// Sets how long after the end of an uncertain call its effect can still appear at the provider; default five
    /// minutes. Until then, `None` from [`or_ask`](Self::or_ask) doesn't allow another call. The time is stored with
    /// each call, so a change applies only to later calls.
    pub fn settling_time(self, settling_time: Duration) -> Self {
        Self { settling_time, ..self }
    }
}

fn boxed<'a, T: 'a, E, Fut>(function: impl FnOnce(MessageId) -> Fut + Send + 'a) -> Function<'a, T>
where
    E: Into<HandlerError> + 'a,
    Fut: Future<Output = Result<T, E>> + Send + 'a,
{
    Box::new(move |id| -> Pending<'a, T> { Box::pin(async move { function(id).await.map_err(Into::into) }) })
}

impl<'a, T: Serialize + DeserializeOwned + Send + 'a> IntoFuture for StepCall<'a, T> {
    type Output = Result<T, HandlerError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.step.slot.take() {
                Some((_, finish)) if finish.blocks_store() => return Err(HandlerError::terminal(BLOCKED)),
                Some((slot, _)) => {
                    slot.runner.run(&mut self).await?;
                    slot.has_result.store(true, SeqCst);
                }
                None => {
                    let stored = self.call(MessageId::new()).await?;
                    self.restore(&stored);
                }
            }
            Ok(self.result.unwrap_or_else(|| unreachable!("a step succeeds only with a result")))
        })
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Step")
    }
}

impl<T> fmt::Debug for StepCall<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StepCall").field("can_ask", &self.ask.is_some()).finish_non_exhaustive()
    }
}

/// The relay's side of a step, for one attempt.
#[async_trait]
pub(crate) trait StepRunner: Send + Sync + fmt::Debug {
    /// Gives `step` its result: from the store, from a call, or by asking.
    async fn run(&self, step: &mut dyn StepFunctions) -> Result<(), HandlerError>;

    /// Fails if the handler mustn't finish, because it has ignored an error of its step or an earlier call. `has_result`
    /// says whether its step has given it a result.
    async fn check(&self, has_result: bool) -> Result<(), HandlerError>;
}

/// The step of one call of a handler. A layer or a conflict can cause several calls in one attempt.
#[derive(Debug)]
pub(crate) struct StepSlot {
    runner: Arc<dyn StepRunner>,
    /// Whether an argument has the step. A second one would get the result of the first.
    is_taken: AtomicBool,
    has_result: AtomicBool,
}

impl StepSlot {
    pub(crate) fn new(runner: Arc<dyn StepRunner>) -> Arc<Self> {
        Arc::new(Self { runner, is_taken: false.into(), has_result: false.into() })
    }

    pub(super) fn renewed(&self) -> Arc<Self> {
        Self::new(self.runner.clone())
    }

    pub(super) fn take(self: Arc<Self>, finish: WeakFinishSlot) -> Result<Step, HandlerError> {
        if self.is_taken.swap(true, SeqCst) {
            return Err(HandlerError::terminal(
                "a handler has one `Step`; give each call a handler of its own",
            ));
        }
        Ok(Step { slot: Some((self, finish)), opened: Opened::current() })
    }

    pub(super) async fn check(&self) -> Result<(), HandlerError> {
        self.runner.check(self.has_result.load(SeqCst)).await
    }
}

/// A [`StepCall`] without its types. It keeps the result, and returns the text to store for it.
#[async_trait]
pub(crate) trait StepFunctions: Send {
    async fn call(&mut self, id: MessageId) -> Result<String, HandlerError>;

    /// Returns `None` if the provider has nothing, or if the step can't ask.
    async fn ask(&mut self, id: MessageId) -> Result<Option<String>, HandlerError>;

    /// Takes the result from its stored text. Returns false, and changes nothing, if the text doesn't decode.
    fn restore(&mut self, stored: &str) -> bool;

    /// Returns the settling time if the step can ask.
    fn asks_for(&self) -> Option<Duration>;
}

impl<T: Serialize + DeserializeOwned> StepCall<'_, T> {
    /// Keeps a result for the handler, and returns the text to store.
    fn keep(&mut self, result: T) -> String {
        let json = self.step.opened.scope(|| stable_json(self.result.insert(result)));
        json.filter(|json| json.chars().count() <= MAX_RESULT_CHARS).unwrap_or_else(|| {
            log!(
                warn,
                result = type_name::<T>(),
                "the result of a step can't be stored, so a retry won't get it; return at most 2000 characters of JSON \
                 that doesn't change when it is read back"
            );
            NOT_STORED.to_owned()
        })
    }
}

#[async_trait]
impl<T: Serialize + DeserializeOwned + Send> StepFunctions for StepCall<'_, T> {
    async fn call(&mut self, id: MessageId) -> Result<String, HandlerError> {
        let Some(call) = self.call.take() else { unreachable!("a step is awaited once") };
        let result = call(id).await?;
        Ok(self.keep(result))
    }

    async fn ask(&mut self, id: MessageId) -> Result<Option<String>, HandlerError> {
        let Some(ask) = self.ask.take() else { return Ok(None) };
        let found = ask(id).await?;
        Ok(found.map(|result| self.keep(result)))
    }

    fn restore(&mut self, stored: &str) -> bool {
        serde_json::from_str(stored).map(|result| self.result = Some(result)).is_ok()
    }

    fn asks_for(&self) -> Option<Duration> {
        self.ask.is_some().then_some(self.settling_time)
    }
}
