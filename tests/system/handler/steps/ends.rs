use outbox_core::{
    ErrorClass, HandlerError, OutboxOperator, OutboxStore, Relay, ResultExt, Router, State, Status, Step,
    operate::{Effect, EffectState},
    spi::EffectChange,
    testing::FaultPoint,
};
use outbox_tests::{
    events::{OrderPlaced, placed, placed_many},
    payments::{CHARGE, Provider, Reply, attempts, class, effect, relay, run_for, timed_out},
    subject::{Memory, Subject},
};
use std::time::Duration;

const MINUTE: Duration = Duration::from_mins(1);

/// Errors that say nothing about whether the request has arrived.
const DOUBTFUL: [fn() -> HandlerError; 6] = [
    timed_out,
    || HandlerError::transient("500"),
    || HandlerError::unavailable("503"),
    || HandlerError::terminal("400"),
    || HandlerError::uncertain("reset"),
    || HandlerError::not_sent(HandlerError::uncertain("reset")),
];

#[outbox_tests::test(start_paused = true)]
async fn a_call_without_a_result_is_found_or_uncertain_and_never_repeated() {
    for reply in DOUBTFUL.map(Reply::ChargesSilently).into_iter().chain([Reply::Hangs, Reply::Panics]) {
        for (can_be_asked, settled, expected) in [(true, 1, None), (false, 0, Some(ErrorClass::Uncertain))] {
            let (subject, provider) = (Memory::default(), Provider::with(&[reply]).asked(can_be_asked));
            let id = subject.append(&[placed(1)]).await[0];
            let mut relay = relay(&subject, provider.router());
            let began = relay.now();
            relay.drain().await;
            let row = subject.row_by_id(id).await;
            assert_eq!((provider.counts(), class(&row)), ([1, 1, settled], expected), "{row:?}");
            assert!(relay.now() < began + 2 * MINUTE, "a found result counts immediately");
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_request_that_was_not_sent_keeps_its_class_and_is_repeated() {
    let errors: [(fn() -> HandlerError, _); 4] = [
        (|| Err::<(), _>("refused").not_sent().unwrap_err(), ErrorClass::Transient),
        (|| Err::<(), _>("down").not_sent().unavailable().unwrap_err(), ErrorClass::Unavailable),
        (|| Err::<(), _>("invalid").terminal().not_sent().unwrap_err(), ErrorClass::Terminal),
        (
            || anyhow::Error::from(HandlerError::not_sent("refused")).context("charge").into(),
            ErrorClass::Transient,
        ),
    ];
    for (error, expected) in errors {
        let (subject, provider) = (Memory::default(), Provider::with(&[Reply::Fails(error)]));
        let id = subject.append(&[placed(1)]).await[0];
        let mut relay = relay(&subject, provider.router());
        relay.pass().await;
        assert_eq!(class(&subject.row_by_id(id).await), Some(expected));
        if expected == ErrorClass::Terminal {
            subject.store().replay(id, "ann", None).await.unwrap();
        }
        relay.drain().await.assert_all_dispatched();
        assert_eq!((provider.counts(), provider.books().searches), ([2, 1, 1], 0));
    }
}

#[outbox_tests::test(start_paused = true)]
async fn none_counts_only_after_the_settling_time_from_the_latest_end_of_the_call() {
    let charge = async |_: OrderPlaced, step: Step, State(provider): State<Provider>| {
        let call = step.once(|id| provider.charge(id)).or_ask(|id| provider.find(id));
        call.settling_time(20 * MINUTE).await.map(drop)
    };
    // After a crash, the call could have run until its timeout, even if the next build has a shorter one.
    for (crashes, minutes) in [(false, 20), (true, 30)] {
        let (subject, provider) =
            (Memory::default(), Provider::with(&[Reply::Fails(timed_out)][usize::from(crashes)..]));
        let router = || Router::builder().state(provider.clone()).on(CHARGE, charge);
        subject.append(&[placed(1)]).await;
        let mut first = relay(&subject, router().timeout(CHARGE, 10 * MINUTE));
        if crashes {
            first.crash_at(FaultPoint::BeforeCall);
        }
        first.pass().await;
        let mut relay = relay(&subject, router());
        run_for(&mut relay, minutes * MINUTE).await;
        assert_eq!(provider.counts()[1], 0, "{crashes}");
        run_for(&mut relay, MINUTE).await;
        assert_eq!(provider.counts()[1], 1, "{crashes}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn calls_that_never_arrive_use_up_the_attempts() {
    let (subject, provider) = (Memory::default(), Provider::with(&[Reply::Fails(timed_out); 9]));
    let id = subject.append(&[placed(1)]).await[0];
    relay(&subject, provider.router()).with_config(attempts(3)).drain().await.assert_dead(1);
    let details = subject.store().show(id, false).await.unwrap();
    assert_eq!((provider.counts()[0], details.row.error_class.as_deref()), (3, Some("transient")));
    assert!(
        details.effects.is_empty()
            && details.attempts.iter().any(|attempt| attempt.error.ends_with("timed out"))
    );
}

#[outbox_tests::test(start_paused = true)]
async fn a_provider_that_cannot_be_asked_leaves_an_uncertain_dead_letter_whose_replay_asks() {
    for errors in [vec![HandlerError::terminal("wrong key")], vec!["busy".into(), "busy".into()]] {
        let (subject, provider) = (Memory::default(), Provider::with(&[Reply::ChargesSilently(timed_out)]));
        provider.books().search_errors = errors.into();
        let id = subject.append(&[placed(1)]).await[0];
        let mut relay = relay(&subject, provider.router()).with_config(attempts(2));
        relay.drain().await;
        assert_eq!(class(&subject.row_by_id(id).await), Some(ErrorClass::Uncertain));
        subject.store().replay(id, "ann", None).await.unwrap();
        relay.drain().await.assert_all_dispatched();
        assert_eq!(provider.counts(), [1, 1, 1]);
    }
}

#[outbox_tests::test(start_paused = true)]
async fn the_replay_of_an_uncertain_step_calls_again_if_nothing_can_ask() {
    // The second case is a rollback to a build without `or_ask`.
    for could_ask in [false, true] {
        let (subject, provider) = (Memory::default(), Provider::with(&[Reply::Fails(timed_out)]));
        let id = subject.append(&[placed(1)]).await[0];
        relay(&subject, provider.clone().asked(could_ask).router()).pass().await;
        let mut relay = relay(&subject, provider.clone().asked(false).router());
        relay.drain().await.assert_dead(1);
        subject.store().replay(id, "ann", None).await.unwrap();
        relay.drain().await.assert_all_dispatched();
        assert_eq!(provider.counts(), [2, 1, 1]);
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_backlog_is_charged_once_soon_after_an_outage_of_the_provider() {
    for reply in [Reply::Fails(DOUBTFUL[1]), Reply::Fails(DOUBTFUL[2]), Reply::IsSlow, Reply::Hangs] {
        let (subject, provider) = (Memory::default(), Provider::with(&[reply; 250]));
        subject.append(&placed_many(250)).await;
        let relay = Relay::new(subject.store().clone(), provider.router().build().unwrap());
        let outage = async {
            tokio::time::sleep(2 * MINUTE).await;
            provider.books().replies.clear();
            provider.catch_up();
            tokio::time::sleep(7 * MINUTE).await;
        };
        relay.run(outage).await.unwrap();
        assert_eq!(provider.counts()[1..], [250, 250], "{reply:?}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn waiting_steps_open_no_circuit() {
    let (subject, provider) = (Memory::default(), Provider::with(&[]));
    let relay = Relay::new(subject.store().clone(), provider.router().build().unwrap());
    let work = async {
        // Each failure is followed by a success, so the calls themselves are no outage.
        for event in placed_many(40) {
            let reply = if provider.counts()[0] % 2 == 0 { Reply::IsSlow } else { Reply::Charges };
            provider.books().replies.push_back(reply);
            subject.append(&[event]).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        tokio::time::sleep(3 * MINUTE).await;
    };
    relay.run(work).await.unwrap();
    assert_eq!(provider.counts(), [40, 20, 20]);
    for row in subject.rows().await.into_iter().filter(|row| row.status != Status::Dispatched) {
        let (attempts, (_, error)) = (row.attempts, row.last_error.unwrap());
        assert!(attempts == 0 && error.contains("is asked until"), "{attempts}: {error}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_result_that_is_too_large_or_does_not_decode_causes_no_second_call() {
    let router = |provider: &Provider, chars: usize, is_last: bool| {
        let charge = move |_: OrderPlaced, step: Step, State(provider): State<Provider>| async move {
            let call = async |id| provider.charge(id).await.map(|_| "é".repeat(chars - 2));
            let result = step.once(call).or_ask(async |_| Ok::<_, HandlerError>(None)).await?;
            assert_eq!(result.chars().count(), chars - 2);
            if is_last { Ok(()) } else { Err(HandlerError::transient("deadlock")) }
        };
        Router::builder().state(provider.clone()).on(CHARGE, charge)
    };
    let other_type =
        async |_: OrderPlaced, step: Step| step.once(async |_| Err::<u8, _>("called")).await.map(drop);
    for (chars, expected) in [(2_000, None), (2_001, Some(ErrorClass::Uncertain))] {
        let (subject, provider) = (Memory::default(), Provider::with(&[]));
        let mut id = subject.append(&[placed(1)]).await[0];
        relay(&subject, router(&provider, chars, false)).pass().await;
        relay(&subject, Router::builder().on(CHARGE, other_type)).drain().await.assert_dead(1);
        let (_, error) = subject.row_by_id(id).await.last_error.unwrap();
        assert!(error.contains("no longer decodes") && !error.contains('é'), "{error}");

        id = subject.store().replay(id, "ann", None).await.unwrap();
        relay(&subject, router(&provider, chars, true)).drain().await;
        assert_eq!((provider.counts()[0], class(&subject.row_by_id(id).await)), (1, expected));
        if expected.is_some() {
            subject.store().replay(id, "ann", None).await.unwrap();
            relay(&subject, provider.router()).drain().await.assert_all_dispatched();
            assert_eq!(provider.counts(), [1, 1, 1], "the provider can still be asked for it");
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn records_that_no_step_has_written_allow_no_call() {
    use EffectState::{Done, Started, Uncertain};
    let stops = ([0; 3], Some(ErrorClass::Uncertain));
    for (state, receipt, expected) in [
        (Started, None, stops),
        (Uncertain, None, stops),
        (Uncertain, Some(""), stops),
        (Uncertain, Some("12345"), ([0, 0, 1], None)),
        (Done, Some("12345"), ([0; 3], None)),
    ] {
        let (subject, provider, event) = (Memory::default(), Provider::with(&[]), placed(1));
        let mut record = Effect::started(CHARGE, 0, subject.store().clock().await.unwrap());
        (record.state, record.receipt) = (state, receipt.map(str::to_owned));
        let change =
            EffectChange { message_id: event.message_id, handler: CHARGE, from: None, to: Some(&record) };
        subject.store().change_effect(&change).await.unwrap();
        let id = subject.append(&[event]).await[0];
        relay(&subject, provider.router()).drain().await;
        assert_ne!(effect(&subject, id, false).await.state, Started);
        assert_eq!((provider.counts(), class(&subject.row_by_id(id).await)), expected, "{state:?}");
        assert!(provider.books().settled.iter().all(|payment| payment == "12345"));
    }
}

/// The first relay is frozen during its call, while the second one reports the call as uncertain.
#[outbox_tests::test(start_paused = true)]
async fn a_call_that_outlives_its_claim_still_stores_its_result() {
    let (subject, provider) = (Memory::default(), Provider::with(&[]).asked(false));
    let charge = async |_: OrderPlaced, step: Step, State(provider): State<Provider>| {
        let call = async |id| {
            tokio::time::sleep(Duration::from_secs(5)).await;
            provider.charge(id).await
        };
        step.once(call).await?;
        Err::<(), _>(HandlerError::transient("the lease is lost"))
    };
    let id = subject.append(&[placed(1)]).await[0];
    let mut frozen = relay(&subject, Router::builder().state(provider.clone()).on(CHARGE, charge));
    let mut other = relay(&subject, provider.router());
    tokio::join!(frozen.pass(), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        other.drain().await.assert_dead(1);
    });
    subject.store().replay(id, "ann", None).await.unwrap();
    other.drain().await.assert_all_dispatched();
    assert_eq!(provider.counts(), [1, 1, 1]);
}
