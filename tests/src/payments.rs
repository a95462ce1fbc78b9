//! A payment provider that fails on request, and the tests of steps that run on each store.

use crate::{
    events::{CodeRequested, OrderPlaced, placed},
    subject::Subject,
};
use outbox_core::{
    Envelope, ErrorClass, HandlerError, MessageId, OutboxOperator, OutboxRow, RelayConfig, Router,
    RouterBuilder, RowId, State, Status, Step,
    operate::{Effect, Repeat},
    testing::{FaultPoint, Inspect, TestRelay},
};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// The id of the handler that charges.
pub const CHARGE: &str = "payments.charge";

/// The result of each charge.
pub const PAYMENT: &str = "ch_1 <b>é\0";

/// What the provider does with a request.
#[derive(Clone, Copy, Debug)]
pub enum Reply {
    /// It charges, and answers.
    Charges,
    /// It charges, and the client fails with this error.
    ChargesSilently(fn() -> HandlerError),
    /// It charges only at [`Provider::catch_up`], and the client times out.
    IsSlow,
    /// It charges nothing, and the client fails with this error.
    Fails(fn() -> HandlerError),
    /// It charges, and the client waits forever.
    Hangs,
    /// It charges, and the client panics.
    Panics,
}

/// What has happened at a provider and in its handler, and what happens next.
#[derive(Debug, Default)]
pub struct Books {
    /// The replies to the next requests. Later ones charge.
    pub replies: VecDeque<Reply>,
    /// The errors of the next searches for a charge.
    pub search_errors: VecDeque<HandlerError>,
    /// The errors of the next attempts to settle an order.
    pub settle_errors: VecDeque<HandlerError>,
    /// The number of requests to charge.
    pub calls: usize,
    /// The number of searches.
    pub searches: usize,
    /// The reference of each charge.
    pub charges: Vec<MessageId>,
    /// The payments with which the handler has settled an order.
    pub settled: Vec<String>,
    /// Whether the customer has cancelled, so that the handler returns before its step.
    pub is_cancelled: bool,
    in_progress: BTreeSet<MessageId>,
}

/// A provider without idempotency keys.
#[derive(Clone, Debug)]
pub struct Provider {
    books: Arc<Mutex<Books>>,
    can_be_asked: bool,
}

impl Provider {
    /// A provider that can be asked for a charge.
    pub fn with(replies: &[Reply]) -> Self {
        let books = Books { replies: replies.iter().copied().collect(), ..Books::default() };
        Self { books: Arc::new(Mutex::new(books)), can_be_asked: true }
    }

    /// Sets whether [`pay`](Self::pay) uses `or_ask`.
    #[must_use]
    pub fn asked(self, can_be_asked: bool) -> Self {
        Self { can_be_asked, ..self }
    }

    /// Locks the books.
    pub fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().unwrap()
    }

    /// The numbers of requests, of charges and of settled orders.
    pub fn counts(&self) -> [usize; 3] {
        let books = self.books();
        [books.calls, books.charges.len(), books.settled.len()]
    }

    /// Completes the slow charges.
    pub fn catch_up(&self) {
        let books = &mut *self.books();
        books.charges.extend(std::mem::take(&mut books.in_progress));
    }

    /// Requests a charge.
    ///
    /// # Errors
    ///
    /// That of the next reply.
    pub async fn charge(&self, id: MessageId) -> Result<String, HandlerError> {
        let reply = {
            let mut books = self.books();
            books.calls += 1;
            let reply = books.replies.pop_front().unwrap_or(Reply::Charges);
            match reply {
                Reply::IsSlow => drop(books.in_progress.insert(id)),
                Reply::Fails(_) => {}
                _ => books.charges.push(id),
            }
            reply
        };
        match reply {
            Reply::Charges => Ok(PAYMENT.to_owned()),
            Reply::ChargesSilently(error) | Reply::Fails(error) => Err(error()),
            Reply::IsSlow => Err(timed_out()),
            Reply::Hangs => std::future::pending().await,
            Reply::Panics => panic!("in the middle of the call"),
        }
    }

    /// Searches for a charge.
    ///
    /// # Errors
    ///
    /// The next of `search_errors`.
    pub async fn find(&self, id: MessageId) -> Result<Option<String>, HandlerError> {
        tokio::task::yield_now().await;
        let mut books = self.books();
        books.searches += 1;
        books.search_errors.pop_front().map_or(Ok(()), Err)?;
        Ok(books.charges.contains(&id).then(|| PAYMENT.to_owned()))
    }

    /// Charges in a step.
    ///
    /// # Errors
    ///
    /// Those of the step.
    pub async fn pay(&self, step: Step) -> Result<String, HandlerError> {
        let call = step.once(|id| self.charge(id));
        if self.can_be_asked { call.or_ask(|id| self.find(id)).await } else { call.await }
    }

    /// Charges in a step, and settles the order.
    ///
    /// # Errors
    ///
    /// Those of the step, or the next of `settle_errors`.
    pub async fn pay_and_settle(self, step: Step) -> Result<(), HandlerError> {
        if self.books().is_cancelled {
            return Ok(());
        }
        let payment = self.pay(step).await?;
        let mut books = self.books();
        books.settle_errors.pop_front().map_or(Ok(()), Err)?;
        books.settled.push(payment);
        Ok(())
    }

    /// A router whose handler charges and settles each order.
    pub fn router(&self) -> RouterBuilder {
        let charge = |_: OrderPlaced, step: Step, State(provider): State<Self>| provider.pay_and_settle(step);
        Router::builder().state(self.clone()).on(CHARGE, charge)
    }
}

/// The error of a client that has waited in vain, as a plain `?` converts it.
pub fn timed_out() -> HandlerError {
    std::io::Error::from(std::io::ErrorKind::TimedOut).into()
}

/// Creates a test relay on the subject's store.
pub fn relay<S: Subject>(subject: &S, router: RouterBuilder) -> TestRelay<S::Store> {
    TestRelay::new(subject.store().clone(), router.build().unwrap())
}

/// Returns settings with which an event has this many attempts.
pub fn attempts(max_attempts: u32) -> RelayConfig {
    let mut config = RelayConfig::default();
    config.retry.max_attempts = max_attempts;
    config
}

/// The class of a row's last error, unless it is dispatched.
pub fn class(row: &OutboxRow) -> Option<ErrorClass> {
    row.last_error.as_ref().map(|(class, _)| *class).filter(|_| row.status != Status::Dispatched)
}

/// Returns the only recorded call of a row's message.
pub async fn effect(subject: &impl Subject, id: RowId, with_payload: bool) -> Effect {
    let [effect] = subject.store().show(id, with_payload).await.unwrap().effects.try_into().unwrap();
    effect
}

/// Runs a pass each ten seconds.
pub async fn run_for(relay: &mut TestRelay<impl Inspect>, time: Duration) {
    for _ in 0..time.as_secs() / 10 {
        relay.pass().await;
        relay.advance(Duration::from_secs(10));
    }
}

/// Crashes a relay at each point. `router` charges and settles, and `settled` counts the settled orders.
pub async fn check_crashes(
    subject: &impl Subject,
    router: impl Fn(&Provider) -> RouterBuilder,
    settled: impl AsyncFn() -> u64,
) {
    use FaultPoint::{AfterCall, AfterClaim, AfterHandler, AfterMark, AfterResult, BeforeCall, BeforeMark};
    for point in [AfterClaim, BeforeCall, AfterCall, AfterResult, AfterHandler, BeforeMark, AfterMark] {
        for can_be_asked in [true, false] {
            let provider = Provider::with(&[]).asked(can_be_asked);
            let (id, before) = (subject.append(&[placed(1)]).await[0], settled().await);
            let mut relay = relay(subject, router(&provider));
            relay.crash_at(point);
            assert_eq!(relay.drain().await.crashes, 1, "{point:?}");

            let expected = match point {
                BeforeCall if !can_be_asked => (0, 0, Some(ErrorClass::Uncertain)),
                AfterCall if !can_be_asked => (1, 0, Some(ErrorClass::Uncertain)),
                _ => (1, 1, None),
            };
            let (row, settled) = (subject.row_by_id(id).await, settled().await - before);
            assert_eq!((provider.counts()[0], settled, class(&row)), expected, "{point:?}, {can_be_asked}");
        }
    }
}

/// A provider that finishes its charge long after the client's timeout isn't called again.
pub async fn check_slow_provider(subject: &impl Subject) {
    let (provider, id) = (Provider::with(&[Reply::IsSlow]), subject.append(&[placed(1)]).await[0]);
    let mut relay = relay(subject, provider.router()).with_config(attempts(1));
    run_for(&mut relay, Duration::from_mins(4)).await;

    let (row, waiting) = (subject.row_by_id(id).await, effect(subject, id, false).await);
    assert_eq!((provider.counts(), row.status, row.attempts), ([1, 0, 0], Status::Pending, 0));
    assert!((3..=6).contains(&provider.books().searches), "the intervals grow: {provider:?}");
    assert_eq!((waiting.label(), waiting.state.as_str()), ("asking", "uncertain"));
    assert_eq!((waiting.settles_at().unwrap() - waiting.started_at).num_minutes(), 5);

    provider.catch_up();
    relay.drain().await.assert_all_dispatched();
    assert_eq!((provider.counts(), provider.books().settled.concat()), ([1, 1, 1], PAYMENT.to_owned()));
}

/// A result serves each retry and replay, is shown only with the payload, and is deleted when the handler has finished.
pub async fn check_replays(subject: &impl Subject) {
    let (provider, store) = (Provider::with(&[]), subject.store());
    let errors =
        [HandlerError::transient("deadlock"), HandlerError::terminal("no"), HandlerError::uncertain("hm")];
    provider.books().settle_errors.extend(errors.into_iter().chain([HandlerError::terminal("no")]));
    let mut id = subject.append(&[placed(1)]).await[0];
    let mut relay = relay(subject, provider.router());
    for _ in 0..2 {
        relay.drain().await;
        assert_eq!(
            (provider.counts(), class(&subject.row_by_id(id).await)),
            ([1, 1, 0], Some(ErrorClass::Uncertain))
        );
        id = store.replay(id, "ann", None).await.unwrap();
    }
    let [hidden, shown] = [effect(subject, id, false).await, effect(subject, id, true).await];
    assert_eq!((hidden.receipt.as_deref(), hidden.state.as_str()), (Some(""), "uncertain"));
    assert_eq!(shown.receipt, serde_json::to_string(PAYMENT).ok());
    assert!(!format!("{shown:?}").contains("ch_1"));

    relay.drain().await;
    assert_eq!((provider.counts(), provider.books().searches), ([1, 1, 0], 0));
    let id = store.replay_repeating(id, Repeat::AllCalls, "ann", None).await.unwrap();
    relay.drain().await.assert_all_dispatched();
    let done = effect(subject, id, true).await;
    assert_eq!((provider.counts(), done.label(), done.receipt), ([2, 2, 1], "done", None));
}

/// An event that expires during the wait is settled if it was charged, and gets no other call.
pub async fn check_expiry(subject: &impl Subject) {
    let charge =
        |_: CodeRequested, step: Step, State(provider): State<Provider>| provider.pay_and_settle(step);
    for (reply, counts) in [(Reply::IsSlow, [1, 1, 1]), (Reply::Fails(timed_out), [1, 0, 0])] {
        let (provider, mails) = (Provider::with(&[reply]), Arc::new(Mutex::new(0_u32)));
        let mail = async |_: CodeRequested, State(mails): State<Arc<Mutex<u32>>>| {
            *mails.lock().unwrap() += 1;
            Err::<(), _>(HandlerError::transient("busy"))
        };
        let router = Router::builder().state(provider.clone()).state(mails.clone());
        let id = subject.append(&[Envelope::new(&CodeRequested { account_id: 1 }).unwrap()]).await[0];
        let mut relay = relay(subject, router.on("mail.send", mail).on(CHARGE, charge));
        relay.pass().await;
        relay.advance(Duration::from_mins(16));
        provider.catch_up();
        relay.drain().await;

        let row = subject.row_by_id(id).await;
        assert_eq!((provider.counts(), *mails.lock().unwrap()), (counts, 1), "{reply:?}");
        assert_eq!((class(&row), row.resolved_at.is_some()), (Some(ErrorClass::TooLate), true));
    }
}
