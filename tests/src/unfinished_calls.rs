//! The tests for each store that a step's call never ends unseen.

use crate::{
    command::Finished,
    conformance::{When, repeating},
    events::{CodeRequested, OrderPlaced, placed},
    interposed::{Asked, Interposed},
    payments::{CHARGE, Provider, Reply, attempts, class, effect, relay, timed_out},
    running::{Running, fast},
    subject::Subject,
    wait::until,
};
use chrono::DateTime;
use outbox_core::{
    Envelope, ErrorClass, HandlerError, OutboxOperator, Relay, RelayConfig, Router, RouterBuilder, RowId,
    State, Status, Step, StoreErrorKind,
    operate::{HandlerHistory, ListFilter, ListRequest, Pause, Repeat, ReplayPlan},
    sensitive::{self, KeyRing, Sealed, SealingKey},
    spi::{AffectedCalls, CallAction, rows_by_id},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

async fn history(subject: &impl Subject, id: RowId) -> HandlerHistory {
    let details = subject.store().show(id, true).await.unwrap();
    let all = HandlerHistory::read(subject.store(), &details).await.unwrap();
    all.into_iter().find(|history| history.handler == CHARGE).unwrap()
}

/// The customer cancels between a charge and its retry. `with_tx` has a handler with `Tx` that calls `pay_and_settle`.
pub async fn check_unused_result(subject: &impl Subject, with_tx: impl Fn(&Provider) -> RouterBuilder) {
    for has_tx in [true, false] {
        let (provider, id) = (Provider::with(&[]), subject.append(&[placed(1)]).await[0]);
        provider.books().settle_errors.push_back("deadlock".into());
        let mut relay = relay(subject, if has_tx { with_tx(&provider) } else { provider.router() });
        relay.pass().await;
        provider.books().is_cancelled = true;
        relay.drain().await;

        let (row, record) = (subject.row_by_id(id).await, effect(subject, id, true).await);
        let shown = format!("{:?} {:?}", history(subject, id).await, record.receipt);
        assert_eq!(provider.counts(), [1, 1, 0]);
        if has_tx {
            assert_eq!((class(&row), record.label()), (Some(ErrorClass::Uncertain), "result-stored"));
            assert!(shown.contains("`skip` ends the event") && shown.contains("ch_1"), "{shown}");
            subject.store().skip(id, "ann", None).await.unwrap();
        } else {
            assert_eq!((class(&row), record.label()), (None, "done"));
            assert!(shown.contains("result of its call went unused") && !shown.contains("ch_1"), "{shown}");
        }
    }
}

/// Returns the results that the attempts of a handler get, whose first attempt fails after its step.
async fn results_of<T>(subject: &impl Subject, result: fn() -> T) -> (Vec<T>, Option<ErrorClass>)
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    let results = Arc::new(Mutex::new(Vec::new()));
    let charge = move |_: OrderPlaced, step: Step, State(results): State<Arc<Mutex<Vec<T>>>>| async move {
        let result = step.once(async |_| Ok::<_, HandlerError>(result())).await?;
        let mut results = results.lock().unwrap();
        results.push(result);
        if results.len() == 1 { Err(HandlerError::transient("deadlock")) } else { Ok(()) }
    };
    let id = subject.append(&[placed(1)]).await[0];
    relay(subject, Router::builder().state(results.clone()).on(CHARGE, charge)).drain().await;
    let results = std::mem::take(&mut *results.lock().unwrap());
    (results, class(&subject.row_by_id(id).await))
}

/// No retry gets another result than the call has returned.
pub async fn check_changed_results(subject: &impl Subject) {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all(deserialize = "camelCase"))]
    struct Renamed {
        failure_code: Option<String>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Pending { id: u8 },
        Paid { id: u8, cents: u8 },
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Alike {
        Paid(u8),
        Declined(u8),
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Skipped {
        #[serde(skip)]
        cents: u8,
    }

    let stops = Some(ErrorClass::Uncertain);
    let declined = || Renamed { failure_code: Some("declined".to_owned()) };
    assert_eq!(results_of(subject, declined).await, (vec![declined()], stops));
    let paid = || Untagged::Paid { id: 1, cents: 9 };
    assert_eq!(results_of(subject, paid).await, (vec![paid()], stops));
    assert_eq!(results_of(subject, || Some(None::<u8>)).await, (vec![Some(None)], stops));
    assert_eq!(results_of(subject, || Alike::Declined(1)).await, (vec![Alike::Declined(1)], stops));
    let newest = rows_by_id(subject.store(), &[subject.rows().await.pop().unwrap().id]).await.unwrap();
    let mut calls = AffectedCalls::default();
    calls.add(subject.store(), CallAction::Replay(Repeat::UncertainCalls), &newest).await.unwrap();
    assert!(calls.lines().concat().contains("stays uncertain"), "{calls:?}");
    let maps = || ((0..40_u8).map(|n| (n, n)).collect::<HashMap<_, _>>(), (0..40_u8).collect::<HashSet<_>>());
    assert_eq!(results_of(subject, maps).await, (vec![maps(), maps()], None));
    assert_eq!(results_of(subject, || Skipped { cents: 9 }).await.0[0], Skipped { cents: 0 }, "in a test");
}

/// Two steps of one event get the same id, so one provider can't tell them apart.
pub async fn check_shared_reference(subject: &impl Subject) {
    let provider = Provider::with(&[]);
    let fee = |_: OrderPlaced, step: Step, State(provider): State<Provider>| provider.pay_and_settle(step);
    let other =
        |_: CodeRequested, step: Step, State(provider): State<Provider>| provider.pay_and_settle(step);
    let start = async |router: RouterBuilder| {
        let relay = Relay::new(subject.store().clone(), router.build().unwrap());
        relay.run(async {}).await.map_err(|error| error.to_string())
    };
    let error = start(provider.router().on("payments.fee", fee)).await.unwrap_err();
    assert!(error.ends_with("=shared-reference:payments.charge,shared-reference:payments.fee"), "{error}");
    for router in [
        provider.router().on("payments.fee", fee).accept_risk("shared-reference:payments.*"),
        provider.router().on("texts.fee", fee),
        provider.router().on("payments.code", other),
        provider.router().on("payments.log", async |_: OrderPlaced| Ok::<_, HandlerError>(())),
    ] {
        start(router).await.unwrap();
    }
}

/// The first attempt opens a result that was never decrypted. A real relay runs it, because the test kit decodes results.
pub async fn check_sealed_result(subject: &impl Subject) {
    // Fails if another test of this process has installed keys.
    let _ = sensitive::install(KeyRing::new(SealingKey::new("k", &[7; 32])));
    let charge = async |order: OrderPlaced, step: Step| {
        let call =
            step.once(async |_| Ok::<_, HandlerError>(Sealed::new("card-4242".to_owned()))).into_future();
        let card = if order.order_id == 1 { call.await? } else { tokio::spawn(call).await?? };
        Err::<(), _>(HandlerError::transient(format!("{} is unknown", card.open()?)))
    };
    let ids = subject.append(&[placed(1), placed(2)]).await;
    let router = Router::builder().on(CHARGE, charge).build().unwrap();
    Relay::new(subject.store().clone(), router).pass().await.unwrap();
    for id in ids {
        assert_eq!(subject.row_by_id(id).await.last_error.unwrap().1, "… is unknown");
        subject.store().skip(id, "ann", None).await.unwrap();
    }
}

/// Another handler uses the last attempt while the step waits, is paused, or has a result.
pub async fn check_last_attempt(subject: &impl Subject) {
    let (store, pause) = (subject.store(), Pause::Handler(CHARGE.to_owned()));
    let mail = async |_: OrderPlaced| Err::<(), _>(HandlerError::transient("busy"));
    let refused = Reply::Fails(|| HandlerError::not_sent(HandlerError::unavailable("down")));
    for (reply, is_paused, expected) in [
        (Reply::IsSlow, false, ErrorClass::Uncertain),
        (Reply::IsSlow, true, ErrorClass::Uncertain),
        (Reply::Charges, false, ErrorClass::Uncertain),
        (refused, true, ErrorClass::Transient),
    ] {
        let (provider, id) = (Provider::with(&[reply]), subject.append(&[placed(1)]).await[0]);
        provider.books().settle_errors.extend(["deadlock".into(), "deadlock".into()]);
        let mut relay = relay(subject, provider.router().on("mail.send", mail)).with_config(attempts(2));
        relay.pass().await;
        if is_paused {
            store.pause(&pause, "ann", None).await.unwrap();
        }
        relay.advance(Duration::from_mins(1));
        relay.pass().await;
        store.resume(&pause).await.unwrap();

        let row = subject.row_by_id(id).await;
        assert_eq!((row.status, class(&row)), (Status::Dead, Some(expected)), "{reply:?}, {is_paused}");
        let plan = ReplayPlan::find(store, &ListFilter::default(), 9).await.unwrap();
        assert_eq!(plan.rows().len(), usize::from(expected != ErrorClass::Uncertain));
        store.skip(id, "ann", None).await.unwrap();
    }
}

/// A shutdown during the call uses the last attempt. The next relay asks, or reports the call.
pub async fn check_shutdown(subject: &impl Subject) {
    for (can_be_asked, settled, expected) in [(true, 1, None), (false, 0, Some(ErrorClass::Uncertain))] {
        let provider = Provider::with(&[Reply::Hangs]).asked(can_be_asked);
        let id = subject.append(&[placed(1)]).await[0];
        let config =
            RelayConfig { shutdown_timeout: Duration::from_millis(1), retry: attempts(1).retry, ..fast() };
        let stopping = Relay::new(subject.store().clone(), provider.router().build().unwrap());
        let running = Running::start(stopping.with_config(config));
        until("it is called", || async { provider.counts()[0] == 1 }).await;
        running.stop().await;
        relay(subject, provider.router()).with_config(attempts(1)).drain().await;
        assert_eq!((provider.counts(), class(&subject.row_by_id(id).await)), ([1, 1, settled], expected));
    }
}

/// An event with a call in doubt expires while only a build without that handler runs.
pub async fn check_expiry_elsewhere(subject: &impl Subject) {
    let provider = Provider::with(&[Reply::IsSlow]);
    let charge =
        |_: CodeRequested, step: Step, State(provider): State<Provider>| provider.pay_and_settle(step);
    let mail = || Router::builder().on("mail.send", async |_: CodeRequested| Ok::<_, HandlerError>(()));
    let id = subject.append(&[Envelope::new(&CodeRequested { account_id: 1 }).unwrap()]).await[0];
    let named = |router: RouterBuilder| {
        let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
        Relay::new(subject.store().clone(), router.build().unwrap()).with_config(config)
    };
    named(mail().state(provider.clone()).on(CHARGE, charge)).pass().await.unwrap();
    let later = chrono::Utc::now() + Duration::from_mins(16);
    named(mail()).pass().when(later).await.unwrap();
    let row = subject.row_by_id(id).await;
    assert_eq!((class(&row), row.resolved_at), (Some(ErrorClass::Uncertain), None));
}

/// The store rejects the records of a step for two seconds after its call.
pub async fn check_outage_after_call(subject: &impl Subject) {
    let (provider, id) = (Provider::with(&[]).asked(false), subject.append(&[placed(1)]).await[0]);
    provider.books().settle_errors.push_back(HandlerError::unavailable("the database is unreachable"));
    let (books, rejected) = (provider.clone(), AtomicU32::new(0));
    let store = Interposed::new(subject.store().clone(), move |asked| {
        let is_away = matches!(asked, Asked::ChangeEffect) && books.counts()[0] == 1;
        (is_away && rejected.fetch_add(1, SeqCst) < 5).then_some(StoreErrorKind::Unavailable)
    });
    Relay::new(store, provider.router().build().unwrap()).pass().await.unwrap();
    relay(subject, provider.router()).drain().await;
    assert_eq!((provider.counts(), class(&subject.row_by_id(id).await)), ([1, 1, 1], None));
}

/// A catch-up replaces an uncertain dead letter that was replayed once, and a rejected one. The handler has no step.
pub async fn check_catch_up(subject: &impl Subject) {
    let (store, calls) = (subject.store(), Arc::new(AtomicU32::new(0)));
    let charge = async |order: OrderPlaced, State(calls): State<Arc<AtomicU32>>| match (
        calls.fetch_add(1, SeqCst),
        order.order_id,
    ) {
        (3.., _) => Ok(()),
        (_, 1) => Err(HandlerError::uncertain("no answer")),
        _ => Err(HandlerError::terminal("no address")),
    };
    let router = Router::builder().state(calls.clone()).on(CHARGE, charge).independent(CHARGE);
    let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
    let relay = Relay::new(store.clone(), router.build().unwrap()).with_config(config);
    let ids = subject.append(&[placed(1), placed(2)]).await;
    let outcomes = async |expected: [&str; 2]| {
        until("the deliveries have ended", || async {
            relay.pass().await.unwrap();
            let [first, second] = [history(subject, ids[0]).await, history(subject, ids[1]).await];
            [first.outcome.as_str(), second.outcome.as_str()] == expected
        })
        .await;
    };
    outcomes(["dead"; 2]).await;
    store.replay(history(subject, ids[0]).await.row, "ann", None).await.unwrap();
    outcomes(["dead"; 2]).await;

    let old = history(subject, ids[0]).await.row;
    let mut preview = repeating(CHARGE, DateTime::UNIX_EPOCH);
    preview.dry_run = true;
    let lines = store.catch_up(&preview, "ann", None).await.unwrap().calls.lines();
    assert_eq!(
        lines,
        [format!("{CHARGE} stays uncertain in 1 row ({}), whose call may have had its effect", ids[0])]
    );
    store.catch_up(&repeating(CHARGE, DateTime::UNIX_EPOCH), "ann", None).await.unwrap();
    outcomes(["dead", "succeeded"]).await;

    let errors = async |id| {
        Vec::from_iter(history(subject, id).await.failures.into_iter().map(|failure| failure.error))
    };
    assert_eq!(
        (&errors(ids[0]).await[..2], calls.load(SeqCst)),
        (&["no answer"; 2].map(String::from)[..], 4)
    );
    assert_eq!(errors(ids[1]).await, ["no address"]);
    let listed = store.list(&ListRequest::new(&ListFilter::default())).await.unwrap().rows;
    assert!(listed.iter().any(|row| row.id.is_delivery() && row.error_class.as_deref() == Some("uncertain")));
    assert!(store.show(old, false).await.unwrap_err().to_string().contains("a catch-up replaces it"));
}

/// Stores three dead letters, whose calls can only be repeated, can be asked for, and have a result.
pub async fn three_dead_letters(subject: &impl Subject) -> ([RowId; 3], Provider) {
    let provider = Provider::with(&[Reply::ChargesSilently(timed_out); 2]);
    provider.books().search_errors.push_back(HandlerError::terminal("wrong key"));
    provider.books().settle_errors.push_back(HandlerError::terminal("no ledger"));
    let mut ids = Vec::new();
    for can_be_asked in [false, true, true] {
        ids.extend(subject.append(&[placed(1)]).await);
        relay(subject, provider.clone().asked(can_be_asked).router()).drain().await;
    }
    (ids.try_into().unwrap(), provider)
}

/// Each command lists the calls, and none calls again without its flag. `outbox` runs a command on the subject's store.
pub async fn check_commands(subject: &impl Subject, outbox: impl AsyncFn(&[&str]) -> Finished) {
    let ([unknown, asking, stored], provider) = three_dead_letters(subject).await;
    let run = async |line: String| outbox(&line.split(' ').collect::<Vec<_>>()).await;
    let line = |consequence, id, has| {
        format!("{CHARGE} {consequence} in 1 row ({id}), whose call {has} had its effect\n")
    };
    let replay = line("calls again", unknown, "may have")
        + &line("asks first", asking, "may have")
        + &line("uses the stored result", stored, "has");
    for selection in [format!("{unknown} {asking} {stored}"), "--class uncertain --yes".to_owned()] {
        assert_eq!(run(format!("replay {selection} --dry-run")).await.success().err, replay);
        run(format!("replay {selection}")).await.failed(1, &replay).failed(1, "add --call-again");
    }
    let again = line("calls again", stored, "has");
    run(format!("process-again {stored} --yes")).await.failed(1, &again).failed(1, "add --call-again");
    for selection in [stored.to_string(), "--class uncertain".to_owned()] {
        run(format!("skip {selection}")).await.failed(1, &line("stays charged", stored, "has"));
    }
    assert_eq!(subject.rows().await.len(), 3, "nothing was changed");

    run(format!("replay {asking} {stored}")).await.success();
    relay(subject, provider.router()).drain().await;
    assert_eq!(provider.counts(), [3, 3, 2]);
    run(format!("replay {unknown} --call-again")).await.success();
    relay(subject, provider.router()).drain().await;
    let finished = subject.rows().await.pop().unwrap().id;
    run(format!("process-again {finished} --yes")).await.failed(1, &line("calls again", finished, "has"));
    run(format!("process-again {finished} --yes --call-again")).await.success();
    relay(subject, provider.router()).drain().await;
    assert_eq!(provider.counts(), [5, 5, 4]);
}
