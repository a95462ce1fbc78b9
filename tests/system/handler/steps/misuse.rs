use outbox_core::{
    Call, ErrorClass, FromMessage, HandlerError, MessageContext, ResultExt, Router, State, Step,
};
use outbox_tests::{
    events::{OrderPlaced, placed},
    payments::{CHARGE, Provider, Reply, class, relay, timed_out},
    subject::{Memory, Subject},
};
use std::time::Duration;
use tower::{retry::RetryLayer, timeout::TimeoutLayer};

/// The policy of a layer that retries each error, up to this many times.
#[derive(Clone)]
struct Again(u32);

impl<Q: Clone, A, E> tower::retry::Policy<Q, A, E> for Again {
    type Future = std::future::Ready<()>;

    fn retry(&mut self, _: &mut Q, result: &mut Result<A, E>) -> Option<Self::Future> {
        self.0 = self.0.checked_sub(1).filter(|_| result.is_err())?;
        Some(std::future::ready(()))
    }

    fn clone_request(&mut self, request: &Q) -> Option<Q> {
        Some(request.clone())
    }
}

#[outbox_tests::test(start_paused = true)]
async fn layers_that_retry_and_cancel_repeat_no_call() {
    let refused = Reply::Fails(|| HandlerError::not_sent("refused"));
    for reply in [Reply::Charges, Reply::ChargesSilently(timed_out), Reply::Hangs, Reply::IsSlow] {
        for can_be_asked in [true, false] {
            let (subject, provider) =
                (Memory::default(), Provider::with(&[refused, reply]).asked(can_be_asked));
            provider.books().settle_errors.push_back("deadlock".into());
            let id = subject.append(&[placed(1)]).await[0];
            let router = provider.router().layer(TimeoutLayer::new(Duration::from_secs(1)));
            let mut relay = relay(&subject, router.layer(RetryLayer::new(Again(5))));
            relay.pass().await;
            provider.catch_up();
            relay.drain().await;
            let expected = match reply {
                _ if can_be_asked => ([2, 1, 1], None),
                Reply::Charges => ([2, 1, 1], None),
                _ => ([2, 1, 0], Some(ErrorClass::Uncertain)),
            };
            assert_eq!((provider.counts(), class(&subject.row_by_id(id).await)), expected, "{reply:?}");
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_cannot_hide_a_call_without_a_result() {
    let charge = async |order: OrderPlaced, step: Step, State(provider): State<Provider>| {
        let paid = provider.clone().pay_and_settle(step);
        match order.order_id {
            1 => paid.await.or(Ok(())),
            2 => paid.await.terminal(),
            _ => tokio::time::timeout(Duration::from_secs(1), paid).await.unwrap_or(Ok(())),
        }
    };
    for (order, reply) in [(1, Reply::IsSlow), (2, Reply::IsSlow), (3, Reply::Hangs)] {
        for (can_be_asked, settled, expected) in [(true, 1, None), (false, 0, Some(ErrorClass::Uncertain))] {
            let (subject, provider) = (Memory::default(), Provider::with(&[reply]).asked(can_be_asked));
            let id = subject.append(&[placed(order)]).await[0];
            let mut relay = relay(&subject, Router::builder().state(provider.clone()).on(CHARGE, charge));
            relay.pass().await;
            provider.catch_up();
            relay.drain().await;
            let row = subject.row_by_id(id).await;
            assert_eq!((provider.counts(), class(&row)), ([1, 1, settled], expected), "{order}");
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_may_leave_out_its_step_unless_a_call_is_in_doubt() {
    let early: [fn() -> Result<(), HandlerError>; 2] =
        [|| Ok(()), || Err(HandlerError::terminal("no invoice"))];
    for (result, without_call) in early.into_iter().zip([None, Some(ErrorClass::Terminal)]) {
        for (was_called, expected) in [(false, without_call), (true, Some(ErrorClass::Uncertain))] {
            let (subject, provider) = (Memory::default(), Provider::with(&[Reply::IsSlow]));
            let id = subject.append(&[placed(1)]).await[0];
            if was_called {
                relay(&subject, provider.router()).pass().await;
            }
            let router = Router::builder().on(CHARGE, move |_: OrderPlaced, _: Step| async move { result() });
            relay(&subject, router).drain().await;
            assert_eq!(class(&subject.row_by_id(id).await), expected);
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_step_makes_no_call_after_its_handler_has_ended() {
    type Tasks = tokio::sync::mpsc::UnboundedSender<Step>;
    let (subject, provider) = (Memory::default(), Provider::with(&[]));
    let (tasks, mut steps) = tokio::sync::mpsc::unbounded_channel::<Step>();
    let leak = async |_: OrderPlaced, step: Step, State(tasks): State<Tasks>| tasks.send(step);
    subject.append(&[placed(1)]).await;
    relay(&subject, Router::builder().state(tasks).on(CHARGE, leak)).drain().await;
    let error = provider.pay(steps.recv().await.unwrap()).await.unwrap_err();
    assert!(error.to_string().contains("await the task") && provider.counts()[0] == 0, "{error}");
}

#[outbox_tests::test]
async fn a_handler_has_one_step() {
    struct Hidden;
    impl FromMessage for Hidden {
        fn from_message(call: &Call) -> Result<Self, HandlerError> {
            Step::from_message(call).map(|_| Self)
        }
    }
    async fn with<A>(_: OrderPlaced, _: Step, _: A, _: MessageContext) -> Result<(), HandlerError> {
        Ok(())
    }
    let error = Router::builder().on(CHARGE, with::<Step>).build().unwrap_err().to_string();
    assert!(error.contains("give each call a handler of its own"), "{error}");
    let subject = Memory::default();
    subject.append(&[placed(1)]).await;
    relay(&subject, Router::builder().on(CHARGE, with::<Hidden>)).drain().await.assert_dead(1);
}

#[outbox_tests::test]
async fn a_test_can_call_the_function_itself() {
    let provider = Provider::with(&[]);
    provider.clone().pay_and_settle(Step::default()).await.unwrap();
    assert_eq!(provider.counts(), [1, 1, 1]);
}
