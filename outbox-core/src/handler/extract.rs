//! Arguments of handlers.

use super::{
    Canceller, Deadline, Dispatch, Finish, HandledRow, HandlerError, MessageContext, Step, StepSlot,
    Verdicts, finish::FinishSlot,
};
use std::{
    any::{Any, TypeId, type_name},
    collections::{HashMap, HashSet},
    fmt,
    sync::Arc,
};

/// One invocation of a handler, from which its arguments are extracted.
#[derive(Clone, Debug)]
pub struct Call {
    handler: Arc<str>,
    context: MessageContext,
    /// All messages, if the handler takes batches. `context` is the first.
    batch: Option<Arc<[MessageContext]>>,
    states: Arc<States>,
    canceller: Canceller,
    slot: FinishSlot,
    verdicts: Verdicts,
    step: Option<Arc<StepSlot>>,
    dispatch: Option<Dispatch>,
}

impl Call {
    pub(crate) fn new(
        handler: Arc<str>,
        context: MessageContext,
        batch: Option<Arc<[MessageContext]>>,
        states: Arc<States>,
        canceller: Canceller,
    ) -> Self {
        Self {
            handler,
            context,
            batch,
            states,
            canceller,
            slot: FinishSlot::default(),
            verdicts: Verdicts::default(),
            step: None,
            dispatch: None,
        }
    }

    pub(crate) fn with_step(self, step: Arc<StepSlot>) -> Self {
        Self { step: Some(step), ..self }
    }

    pub(crate) fn with_dispatch(self, dispatch: Option<Dispatch>) -> Self {
        Self { dispatch, ..self }
    }

    pub(super) fn step(&self) -> Option<&StepSlot> {
        self.step.as_deref()
    }

    pub(crate) fn canceller(&self) -> Canceller {
        self.canceller
    }

    pub(super) fn batch(&self) -> Option<&Arc<[MessageContext]>> {
        self.batch.as_ref()
    }

    /// The messages that are being handled.
    pub(crate) fn messages(&self) -> &[MessageContext] {
        self.batch.as_deref().unwrap_or(std::slice::from_ref(&self.context))
    }

    /// Returns a copy for another call of the handler, in which no argument has registered a [`Finish`] or taken the
    /// [`Step`].
    pub(super) fn renewed(&self) -> Self {
        Self { slot: FinishSlot::default(), step: self.step().map(StepSlot::renewed), ..self.clone() }
    }

    pub(super) fn slot(&self) -> &FinishSlot {
        &self.slot
    }

    pub(super) fn handled(&self) -> HandledRow {
        let row = self.context.row().id;
        let token = self.context.lease().token;
        let others = self.messages()[1..].iter().map(|message| message.row().id).collect();
        // The relay reads the clock before this flag. So if no row is late after it was set, the rows wait for the commit.
        let mut dispatch = self.dispatch.clone().inspect(|dispatch| dispatch.set_committing(true));
        if let Some(late) =
            dispatch.take_if(|_| self.messages().iter().any(|message| message.lease().is_late()))
        {
            late.set_committing(false);
        }
        let may_move = self.context.lease().goes_at.is_some() && dispatch.is_none();
        let moved = self.messages().iter().filter(|_| may_move).map(MessageContext::message_id).collect();
        HandledRow { row, others, token, handler: self.handler.clone(), dispatch, moved }
    }

    /// The id of the handler.
    pub fn handler_id(&self) -> &str {
        &self.handler
    }

    /// The message that is being handled, or the first one of a batch.
    pub fn context(&self) -> &MessageContext {
        &self.context
    }

    /// The router's state of type `T`.
    pub fn state<T: Clone + Send + Sync + 'static>(&self) -> Option<T> {
        self.states.get::<T>()
    }

    /// Registers a step that runs after the handler has succeeded. If an `F` is already registered, it is returned, so
    /// all arguments of a call share one.
    ///
    /// # Errors
    ///
    /// If a step of another type is registered: the two could not be completed atomically.
    pub fn finish_with<F: Finish>(&self, make: impl FnOnce() -> F) -> Result<Arc<F>, HandlerError> {
        self.slot.get_or_make(make)
    }

    /// Returns the call's deadline, so that an argument can pause it while waiting for a resource.
    #[doc(hidden)]
    pub fn deadline(&self) -> &Deadline {
        self.context.shared_deadline()
    }

    /// Whether several handlers of the router require the state of type `T`.
    #[doc(hidden)]
    pub fn shares_state<T: 'static>(&self) -> bool {
        self.states.required.get(&TypeId::of::<T>()).is_some_and(|handlers| *handlers > 1)
    }

    /// Returns the state in which an argument such as `Tx` records whether a failed call may have committed. The relay
    /// reads it to decide whether the call can be retried.
    #[doc(hidden)]
    pub fn verdicts(&self) -> &Verdicts {
        &self.verdicts
    }
}

/// An argument of a handler, after the event.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{Call, FromMessage, HandlerError, ResultExt};
///
/// struct Tenant(String);
///
/// impl FromMessage for Tenant {
///     fn from_message(call: &Call) -> Result<Self, HandlerError> {
///         let tenant = call.context().header("tenant").ok_or("no tenant header").terminal()?;
///         Ok(Tenant(tenant.to_owned()))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not something that an outbox handler can take",
    label = "unsupported handler argument",
    note = "after the event a handler may take `MessageContext`, `State<T>` (not that of axum; `T: Clone`), `Step`, `Tx` of outbox-seaorm, or your own type that implements `FromMessage`"
)]
pub trait FromMessage: Sized + Send {
    /// Builds the argument.
    ///
    /// # Errors
    ///
    /// The handler isn't called, and the attempt fails with this error.
    fn from_message(call: &Call) -> Result<Self, HandlerError>;

    /// Lists the state values that this handler argument needs. Building a router that lacks one of them fails.
    fn requires() -> Vec<Requirement> {
        Vec::new()
    }
}

impl FromMessage for MessageContext {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        Ok(call.context.clone())
    }
}

/// A clone of a value that the router got with [`state`](crate::RouterBuilder::state).
///
/// The type selects the value, so wrap two values of the same type in types of their own.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-state.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{HandlerError, Router, State};
///
/// #[derive(Clone)]
/// struct ShopUrl(String);
///
/// async fn confirm(event: OrderPlaced, State(ShopUrl(url)): State<ShopUrl>) -> Result<(), HandlerError> {
///     println!("your order: {url}/orders/{}", event.order_id);
///     Ok(())
/// }
///
/// # fn main() {
/// let router = Router::builder().state(ShopUrl("https://shop.example".into())).on("mail.confirm", confirm);
/// assert!(router.build().is_ok());
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct State<T>(pub T);

impl<T: Clone + Send + Sync + 'static> FromMessage for State<T> {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let missing = || {
            HandlerError::transient(format!(
                "the router has no state of type {}; add `.state(...)`",
                type_name::<T>()
            ))
        };
        call.state::<T>().map(State).ok_or_else(missing)
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<T>()]
    }
}

/// A handler argument's dependency on a state value of the router. It is checked when the router is built.
#[derive(Clone, Copy, Debug)]
pub struct Requirement {
    type_id: TypeId,
    pub(crate) type_name: &'static str,
    pub(crate) is_for_transaction: bool,
    pub(crate) has_snapshot: bool,
}

impl Requirement {
    /// Requires the router to have a state of type `T`.
    pub fn state<T: 'static>() -> Self {
        Self {
            type_id: TypeId::of::<T>(),
            type_name: type_name::<T>(),
            is_for_transaction: false,
            has_snapshot: false,
        }
    }

    /// Declares that the handler argument is a transaction, which commits the handler's changes together with the
    /// record that the event was handled.
    #[doc(hidden)]
    #[must_use]
    pub fn for_transaction(self) -> Self {
        Self { is_for_transaction: true, ..self }
    }

    /// Declares that the transaction can't see rows that are stored after it has begun. Its handler is then never called directly,
    /// because it couldn't follow [`HandledRow::moved`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_snapshot(self) -> Self {
        Self { has_snapshot: true, ..self }
    }

    /// Whether the required type is [`Step`], which the relay provides instead of the router.
    pub(crate) fn is_step(&self) -> bool {
        self.type_id == TypeId::of::<Step>()
    }
}

/// The application values that a router provides to its handlers, at most one of each type.
#[derive(Clone, Default)]
pub struct States {
    values: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    /// The number of handlers that require each state.
    required: HashMap<TypeId, usize>,
}

/// A function that stands in for a state, and computes it for each use.
struct StateProvider<T>(Box<dyn Fn() -> T + Send + Sync>);

impl States {
    /// Inserts a state. Returns false if it replaced a state of the same type.
    pub(crate) fn insert<T: Send + Sync + 'static>(&mut self, state: T) -> bool {
        self.values.insert(TypeId::of::<T>(), Arc::new(state)).is_none()
    }

    /// Inserts or replaces a state that is computed for each use.
    pub(crate) fn provide<T: 'static>(&mut self, provide: impl Fn() -> T + Send + Sync + 'static) {
        self.values.insert(TypeId::of::<T>(), Arc::new(StateProvider(Box::new(provide))));
    }

    /// Adds the states of `other`. Each replaces an existing state of the same type.
    pub(crate) fn overridden_by(mut self, other: &Self) -> Self {
        self.values.extend(other.values.clone());
        self
    }

    pub(crate) fn get<T: Clone + 'static>(&self) -> Option<T> {
        let value = self.values.get(&TypeId::of::<T>())?;
        value.downcast_ref::<T>().cloned().or_else(|| Some(value.downcast_ref::<StateProvider<T>>()?.0()))
    }

    pub(crate) fn meets(&self, requirement: &Requirement) -> bool {
        requirement.is_step() || self.values.contains_key(&requirement.type_id)
    }

    /// Counts how many handlers require each state.
    pub(crate) fn required_by<'a>(mut self, handlers: impl Iterator<Item = &'a [Requirement]>) -> Self {
        for requirements in handlers {
            for state in requirements.iter().map(|requirement| requirement.type_id).collect::<HashSet<_>>() {
                *self.required.entry(state).or_default() += 1;
            }
        }
        self
    }

    /// The state of this type, if a handler needs it.
    pub fn required<T: Clone + 'static>(&self) -> Option<T> {
        if self.required.contains_key(&TypeId::of::<T>()) { self.get() } else { None }
    }
}

impl fmt::Debug for States {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "States({})", self.values.len())
    }
}

impl FromMessage for Step {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let missing =
            "an argument that contains `Step` must return `Step::requires()` from its own `requires`";
        call.step.clone().ok_or_else(|| HandlerError::terminal(missing))?.take(call.slot.downgrade())
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<Self>()]
    }
}
