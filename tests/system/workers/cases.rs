use super::{Site, StartOptions, connection, own, received, save};
use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use outbox_core::{
    Envelope, HandlerError, MessageContext, OutboxEvent, OutboxOperator, OutboxStore, OutboxTools, Relay,
    RelayConfig, RelayHandle, Router, Upcast,
    consume::InboundStore,
    doctor::{DoctorOptions, Finding},
    operate::{Purge, PurgeTarget},
    otel::Prometheus,
    publish::Publication,
    testing::{MemoryBroker, MemoryStore},
};
use outbox_tests::{
    events::{NoteTaken, OrderNumbered, OrderPlaced, placed, placed_many},
    log::Log,
    running::fast,
    wait::until,
};
use outbox_web::{Console, Operator};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::mpsc::unbounded_channel;
use tower::ServiceExt;

macro_rules! with_cases {
    ($declare:ident) => {
        $declare! {
            a_handler_gets_the_events_from_before_its_worker_has_started,
            a_handler_of_received_events_that_has_never_run_stops_no_consumer,
            a_handler_that_runs_nowhere_delays_no_purge_and_stays_retired,
            a_handler_that_runs_nowhere_stops_no_schedule,
            a_wrong_former_id_is_refused_although_another_worker_started_first,
            handlers_of_one_event_on_both_sides_of_consume_are_refused,
            a_handler_that_keeps_an_old_version_is_refused,
            handlers_that_another_worker_can_reorder_are_reported,
            a_schedule_that_waits_for_a_missing_handler_is_reported,
            two_expressions_of_one_schedule_are_reported,
            a_program_that_was_split_is_to_be_forgotten_once_that_retires_nothing,
            a_received_dead_letter_names_its_tables,
            a_web_process_migrates_the_tables_of_its_consumer,
            the_archive_of_the_options_gets_events_before_their_purge,
            an_archive_that_no_relay_has_stops_purges,
        }
    };
}
pub(super) use with_cases;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "workers.billed", version = 1)]
struct Billed {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "workers.billed", version = 2, upcast_from = Billed)]
struct BilledV2 {}

impl Upcast<Billed> for BilledV2 {
    fn upcast(_: Billed) -> Result<Self, String> {
        Ok(Self {})
    }
}

async fn accept<E>(_: E) -> Result<(), HandlerError> {
    Ok(())
}

/// The handler and the order of each call.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<(String, i32)>>>);

impl Calls {
    /// The options of the program `shop`, with these handlers of `OrderPlaced`.
    fn build(&self, ids: &[&str]) -> StartOptions {
        let calls = self.clone();
        let record = move |order: OrderPlaced, cx: MessageContext| {
            calls.0.lock().unwrap().push((cx.handler_id().to_owned(), order.order_id));
            accept(())
        };
        StartOptions::new().config(RelayConfig { program: "shop".to_owned(), ..fast() }).router(|router| {
            ids.iter().fold(router.discover_only([]), |router, id| router.on(id, record.clone()))
        })
    }

    fn of(&self, id: &str) -> Vec<i32> {
        self.0.lock().unwrap().iter().filter(|(handler, _)| handler == id).map(|(_, order)| *order).collect()
    }

    async fn until(&self, id: &str, count: usize) {
        until(id, async || self.of(id).len() >= count).await;
    }
}

const MAIL: &str = "mail.refund";
const LEDGER: &str = "ledger.refund";
const BOTH: &[&str] = &[MAIL, LEDGER];
const PURGE: Purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 99 };

async fn start(site: &Site, options: StartOptions) -> RelayHandle {
    options.start(connection(site)).await.unwrap()
}

/// Starts the worker with the handlers whose ids begin with its name.
async fn worker(site: &Site, name: &str, options: StartOptions) -> RelayHandle {
    start(site, options.only_handlers(name, [format!("{name}.*")])).await
}

async fn stop<const N: usize>(processes: [RelayHandle; N]) {
    for process in processes {
        process.shutdown().await.unwrap();
    }
}

async fn findings(store: &impl OutboxTools, code: &str) -> Vec<Finding> {
    let found = Box::pin(store.examine(&DoctorOptions::default())).await.unwrap().findings;
    found.into_iter().filter(|finding| finding.code == code).collect()
}

/// Returns the warnings, or the error of a start that is refused.
async fn warnings(site: &Site, options: StartOptions) -> String {
    let warnings = match options.warnings(connection(site)).await {
        Ok(warnings) => warnings,
        Err(refusal) => return format!("refused: {refusal}"),
    };
    warnings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_names(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} aren't all in {text:?}");
}

fn twenty_of_one_key() -> Vec<Envelope> {
    (1..=20).map(|order| placed(order).with_ordering_key("a")).collect()
}

fn publication(broker: &MemoryBroker) -> Publication<MemoryBroker> {
    Publication::new("broker.orders", broker.clone()).event::<OrderPlaced>().to("orders")
}

/// A broker to which another service has published these events.
async fn broker_with(events: &[Envelope]) -> MemoryBroker {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    store.append_envelopes(events).unwrap();
    let relay =
        Relay::new(store, Router::builder().discover_only([]).publish(publication(&broker)).build().unwrap());
    while relay.pass().await.unwrap().claimed > 0 {}
    broker
}

fn with_schedule(options: StartOptions, expression: &str) -> StartOptions {
    let event = |_| OrderPlaced { order_id: 0, total_cents: 0 };
    options
        .router(|router| router.recurring("shop.job", expression, "UTC", event).without_overlap("shop.job"))
}

pub(super) async fn a_handler_gets_the_events_from_before_its_worker_has_started(site: &Site) {
    let (calls, log) = (Calls::default(), Log::of_all_threads());
    let options = || {
        calls
            .build(&[MAIL, LEDGER, "ledger.copy"])
            .router(|router| router.independent("ledger.copy").formerly("ledger.copy", "books.keep"))
    };
    let mail = worker(site, "mail", options()).await;
    save(site, &twenty_of_one_key()).await;
    calls.until(MAIL, 20).await;
    assert!(!log.text().contains("left to other relays"), "{}", log.text());
    let handlers = own(site).signals().await.unwrap().handlers;
    let listed: Vec<_> =
        handlers.iter().map(|one| (one.name(), one.is_independent, one.seen_at.is_some())).collect();
    assert_eq!(listed, [("ledger.copy", true, false), (LEDGER, false, false), (MAIL, false, true)]);
    // They don't belong to the program that has registered them.
    stop([mail]).await;
    assert_names(
        &own(site).forget_program("mail").await.unwrap_err().to_string(),
        &["only mail has mail.refund;"],
    );
    own(site).retire(MAIL, None, "ann").await.unwrap();
    own(site).forget_program("mail").await.unwrap();
    let ledger = worker(site, "ledger", options()).await;
    for id in [LEDGER, "books.keep"] {
        calls.until(id, 20).await;
        assert_eq!(calls.of(id), (1..=20).collect::<Vec<_>>());
    }
    stop([ledger]).await;
}

pub(super) async fn a_handler_of_received_events_that_has_never_run_stops_no_consumer(site: &Site) {
    let (calls, broker) = (Calls::default(), broker_with(&twenty_of_one_key()).await);
    let options = || {
        let options = calls.build(BOTH).router(|router| router.on("notes.keep", accept::<NoteTaken>));
        options.consume_with(broker.subscribe("shop", "orders"), [MAIL, LEDGER], |consumer| {
            consumer.max_unfinished(8)
        })
    };
    let mail = worker(site, "mail", options()).await;
    assert_eq!(
        own(site).signals().await.unwrap().handlers[0].id,
        "notes.keep",
        "it registers on both sets of tables"
    );
    calls.until(MAIL, 20).await;
    let ledger = worker(site, "ledger", options()).await;
    calls.until(LEDGER, 20).await;
    assert_eq!(calls.of(LEDGER), (1..=20).collect::<Vec<_>>());
    stop([mail, ledger]).await;
}

pub(super) async fn a_handler_that_runs_nowhere_delays_no_purge_and_stays_retired(site: &Site) {
    let (calls, store) = (Calls::default(), own(site));
    let ledger = worker(site, "ledger", calls.build(BOTH)).await;
    save(site, &twenty_of_one_key()).await;
    calls.until(LEDGER, 20).await;
    until("all are handed over", async || store.signals().await.unwrap().in_outbox.is_empty()).await;
    let missing = findings(&store, "handler-missing").await.remove(0);
    assert_names(
        &format!("{} {}", missing.what, missing.fix),
        &["has never run", "`outbox retire mail.refund`"],
    );
    stop([ledger]).await;
    assert_eq!(store.purge(&PURGE).await.unwrap().rows, 20);
    assert_eq!(store.retire(MAIL, None, "ann").await.unwrap(), 20);

    let with_new_event = calls.build(&[LEDGER]).router(|router| router.on_any(MAIL, "orders.*", accept));
    let ledger = worker(site, "ledger", with_new_event).await;
    save(site, &[placed(21)]).await;
    calls.until(LEDGER, 21).await;
    stop([ledger]).await;
    assert_eq!(store.unfinished(9).await.unwrap(), 0);
    assert_eq!(store.control().await.unwrap().subscribed().count(), 1);
}

pub(super) async fn a_handler_that_runs_nowhere_stops_no_schedule(site: &Site) {
    let calls = Calls::default();
    let ledger = worker(site, "ledger", with_schedule(calls.build(BOTH), "* * * * * *")).await;
    calls.until(LEDGER, 3).await;
    stop([ledger]).await;
}

pub(super) async fn a_wrong_former_id_is_refused_although_another_worker_started_first(site: &Site) {
    let calls = Calls::default();
    stop([worker(site, "ledger", calls.build(BOTH)).await]).await;
    let renamed = || {
        calls
            .build(&[MAIL, "ledger.repay"])
            .router(|router| router.formerly("ledger.repay", "ledger.refunds"))
    };
    stop([worker(site, "mail", renamed()).await]).await;
    let error = renamed().only_handlers("ledger", ["ledger.*"]).start(connection(site)).await.unwrap_err();
    assert_names(&error.to_string(), &["did you mean"]);
}

pub(super) async fn handlers_of_one_event_on_both_sides_of_consume_are_refused(site: &Site) {
    let (calls, broker) = (Calls::default(), MemoryBroker::default());
    let consuming =
        |ids, listed: &str| calls.build(ids).consume(broker.subscribe("shop", "orders"), [listed]);
    for listed in ["mail.*", MAIL] {
        assert_names(
            &warnings(site, consuming(BOTH, listed)).await,
            &["refused", "two-sources:orders.order-placed", MAIL, LEDGER, "`consume`"],
        );
        assert_names(
            &warnings(site, consuming(BOTH, listed).only_handlers("ledger", [LEDGER])).await,
            &["two-sources"],
        );
        assert_eq!(
            warnings(site, consuming(BOTH, listed).accept_risk("two-sources:orders.order-placed")).await,
            ""
        );
        assert_eq!(warnings(site, consuming(&[MAIL], listed)).await, "");
        let publishing = consuming(&[MAIL], listed).router(|router| router.publish(publication(&broker)));
        assert_eq!(warnings(site, publishing).await.is_empty(), listed == MAIL);
    }
    consuming(BOTH, MAIL).start(connection(site)).await.unwrap_err();
    stop([start(site, consuming(BOTH, MAIL).accept_risk("two-sources:orders.*")).await]).await;
}

pub(super) async fn a_handler_that_keeps_an_old_version_is_refused(site: &Site) {
    let options = || Calls::default().build(&[]).router(|router| router.on(MAIL, accept::<BilledV2>));
    let mixed = || options().router(|router| router.on(LEDGER, accept::<Billed>));
    for process in [mixed(), mixed().only_handlers("ledger", [LEDGER])] {
        assert_names(
            &warnings(site, process).await,
            &["refused", "old-version:ledger.refund", "workers.billed.v2", MAIL],
        );
    }
    assert_eq!(warnings(site, mixed().accept_risk(format!("old-version:{LEDGER}"))).await, "");
    assert_eq!(warnings(site, options().router(|router| router.on(LEDGER, accept::<BilledV2>))).await, "");
}

pub(super) async fn handlers_that_another_worker_can_reorder_are_reported(site: &Site) {
    let options = || {
        Calls::default().build(&[]).router(|router| {
            router
                .on("search.add", accept::<Billed>)
                .on("search.remove", accept::<OrderNumbered>)
                .on(MAIL, accept::<Billed>)
        })
    };
    let search = || options().only_handlers("search", ["search.*"]);
    assert_names(
        &warnings(site, search()).await,
        &["reordering", "search.add", "search.remove", MAIL, "EventSet"],
    );
    let accepted = search().accept_risk("reordering:search.*");
    for quiet in [options(), accepted, search().router(|router| router.independent(MAIL))] {
        assert_eq!(warnings(site, quiet).await, "");
    }
    // A test chooses handlers to leave others out, and has no second process.
    search().test_relay(connection(site)).await.unwrap().drain().await.assert_no_warnings();
}

pub(super) async fn a_schedule_that_waits_for_a_missing_handler_is_reported(site: &Site) {
    let (calls, log, prometheus) = (Calls::default(), Log::of_all_threads(), Prometheus::new().unwrap());
    stop([start(site, calls.build(BOTH).router(|router| router.independent(LEDGER))).await]).await;
    let finish = Arc::new(tokio::sync::Semaphore::new(0));
    let awaited = finish.clone();
    let slow = move |_: NoteTaken| {
        let finish = awaited.clone();
        async move { accept(finish.acquire().await).await }
    };
    let options = calls.build(&[MAIL]).router(|router| {
        let event = |_| NoteTaken { text: String::new() };
        router
            .on("notes.keep", slow)
            .recurring("shop.long", "* * * * * *", "UTC", event)
            .without_overlap("shop.long")
    });
    let options =
        options.metrics(prometheus.metrics()).monitor(|monitor| monitor.every(Duration::from_secs(2)));
    let rolled_back = start(site, with_schedule(options, "* * * * * *")).await;
    until("the log has it", async || log.text().contains("has stopped, because")).await;
    let parts = ["schedule shop.job", "row -1 ", "`outbox retire ledger.refund --event orders.order-placed`"];
    let [found] = &findings(&own(site), "schedule-blocked").await[..] else {
        panic!("a long run is no alarm")
    };
    assert_names(&format!("{} {}", found.what, found.fix), &parts);
    assert_names(&log.text(), &parts);
    let gauge_is = |value: &str| {
        let is_gauge = |line: &str| {
            line.starts_with("outbox_schedule_blocking_row{")
                && line.contains(LEDGER)
                && line.ends_with(value)
        };
        prometheus.render().lines().any(is_gauge)
    };
    until("the metric has the row", async || gauge_is(" -1")).await;
    let request =
        Request::get("/metrics").extension(Operator::new("prometheus")).body(Body::empty()).unwrap();
    let served = Console::new(own(site)).into_router().oneshot(request).await.unwrap().into_body();
    assert_names(
        str::from_utf8(&to_bytes(served, usize::MAX).await.unwrap()).unwrap(),
        &[r#"handler="ledger.refund"} -1"#],
    );
    assert_eq!(calls.of(MAIL).len(), 1);
    finish.close();
    own(site).retire(LEDGER, Some("orders.order-placed"), "ann").await.unwrap();
    calls.until(MAIL, 3).await;
    until("the alert ends", async || gauge_is(" 0")).await;
    stop([rolled_back]).await;
}

pub(super) async fn two_expressions_of_one_schedule_are_reported(site: &Site) {
    let (calls, log) = (Calls::default(), Log::of_all_threads());
    let mail = worker(site, "mail", with_schedule(calls.build(BOTH), "0 3 * * *")).await;
    until("the occurrence is stored", async || own(site).unfinished(1).await.unwrap() == 1).await;
    let ledger = worker(site, "ledger", with_schedule(calls.build(BOTH), "0 4 * * *")).await;
    let names_both =
        |line: &str| ["WARN", "shop.job", "0 3 * * *", "0 4 * * *"].iter().all(|part| line.contains(part));
    until("the log has it", async || log.text().lines().any(names_both)).await;
    stop([mail, ledger]).await;
}

pub(super) async fn a_program_that_was_split_is_to_be_forgotten_once_that_retires_nothing(site: &Site) {
    let (calls, store) = (Calls::default(), own(site));
    stop([start(site, calls.build(BOTH)).await]).await;
    let mail = worker(site, "mail", calls.build(BOTH)).await;
    assert_names(
        &findings(&store, "program-stopped").await[0].fix,
        &["first start those with ledger.refund,"],
    );
    let ledger = worker(site, "ledger", calls.build(BOTH)).await;
    assert_names(&findings(&store, "program-stopped").await[0].fix, &["so run `outbox forget shop`"]);
    store.forget_program("shop").await.unwrap();
    save(site, &placed_many(1)).await;
    calls.until(LEDGER, 1).await;
    stop([ledger]).await;
    save(site, &twenty_of_one_key()).await;
    calls.until(MAIL, 21).await;
    assert_eq!(findings(&store, "program-stopped").await, []);
    stop([mail]).await;
}

pub(super) async fn a_received_dead_letter_names_its_tables(site: &Site) {
    let (broker, log, (alerts, mut letters)) =
        (broker_with(&[placed(1)]).await, Log::of_all_threads(), unbounded_channel());
    assert_eq!(findings(&own(site), "received-events").await, []);
    let reject = async |_: OrderPlaced| Err::<(), _>(HandlerError::terminal("no address"));
    let options = Calls::default()
        .build(&[])
        .router(|router| router.on(MAIL, reject))
        .consume(broker.subscribe("shop", "orders"), [MAIL]);
    let consumer =
        start(site, options.on_dead_letter(move |letter| alerts.send(letter.clone()).unwrap())).await;
    let letter = letters.recv().await.unwrap();
    assert_eq!((letter.prefix(), &*letter.command("skip")), ("in_", "outbox --prefix in_ skip 1"));
    assert_names(&letter.to_string(), &["in_outbox row 1", "`outbox --prefix in_ show 1`"]);
    assert_names(
        log.text().lines().find(|line| line.contains("dead letter")).unwrap(),
        &[r#"prefix="in_" id=1"#],
    );
    assert_eq!(findings(&own(site), "received-events").await[0].fix, "outbox --prefix in_ doctor");
    received(site).skip(letter.id, "ann", None).await.unwrap();
    assert_eq!(findings(&own(site), "received-events").await, []);
    stop([consumer]).await;
}

pub(super) async fn a_web_process_migrates_the_tables_of_its_consumer(site: &Site) {
    let (calls, broker) = (Calls::default(), broker_with(&[placed(1)]).await);
    let options = || calls.build(&[MAIL]).consume(broker.subscribe("shop", "orders"), [MAIL]);
    let processes =
        [start(site, options().without_relay()).await, start(site, options().without_migration()).await];
    calls.until(MAIL, 1).await;
    stop(processes).await;
}

pub(super) async fn the_archive_of_the_options_gets_events_before_their_purge(site: &Site) {
    let (calls, (archive, mut archived), (stores, mut store)) =
        (Calls::default(), unbounded_channel(), unbounded_channel());
    let options = calls.build(&[MAIL]).archive(move |rows| std::future::ready(archive.send(rows.len())));
    // The relay's own first purge comes at a random time.
    let relay =
        start(site, options.relay(move |relay| stores.send(relay.store().clone()).map(|()| relay).unwrap()))
            .await;
    save(site, &placed_many(3)).await;
    calls.until(MAIL, 3).await;
    stop([relay]).await;
    assert_names(&own(site).purge(&PURGE).await.unwrap_err().to_string(), &["archived first"]);
    assert_eq!(store.recv().await.unwrap().purge(&PURGE).await.unwrap().rows, 3);
    assert_eq!(archived.recv().await, Some(3));
}

pub(super) async fn an_archive_that_no_relay_has_stops_purges(site: &Site) {
    let (calls, broker) = (Calls::default(), broker_with(&[]).await);
    let relay = start(site, calls.build(&[MAIL])).await;
    save(site, &placed_many(3)).await;
    calls.until(MAIL, 3).await;
    stop([relay]).await;
    let archived = || calls.build(&[MAIL]).archive(async |_| Ok::<_, String>(()));
    for options in
        [archived().without_relay(), archived().consume(broker.subscribe("shop", "orders"), [MAIL])]
    {
        stop([start(site, options).await]).await;
        assert_names(&own(site).purge(&PURGE).await.unwrap_err().to_string(), &["archived first"]);
        own(site).end_archive().await.unwrap();
    }
    stop([start(site, calls.build(&[MAIL]).without_relay()).await]).await;
    assert_eq!(warnings(site, archived().without_relay()).await, "");
    assert_eq!(own(site).purge(&PURGE).await.unwrap().rows, 3);
}
