use opentelemetry::{
    Context, KeyValue,
    baggage::BaggageExt,
    global::set_text_map_propagator,
    propagation::{
        Extractor, Injector, TextMapCompositePropagator, TextMapPropagator, text_map_propagator::FieldIter,
    },
    trace::{
        SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
        TracerProvider,
    },
};
use opentelemetry_sdk::{
    propagation::BaggagePropagator,
    trace::{InMemorySpanExporter, Sampler, SdkTracerProvider, SpanData},
};
use outbox_core::{
    Batch, Envelope, EventMetadata, HandlerError, MessageContext, OutboxOperator, Relay, RelayConfig, Router,
    RouterBuilder,
    otel::{Propagation, propagate},
    publish::Publication,
    testing::{Inspect, MemoryBroker, MemoryStore, TestRelay},
};
use outbox_tests::{
    conformance::repeating,
    database::TestDatabase,
    events::{NoteTaken, OrderPlaced, placed},
    for_each_database,
    subject::{Sql, Subject},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tracing::subscriber::DefaultGuard;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;

struct Traces {
    exporter: InMemorySpanExporter,
    store: MemoryStore,
    _subscriber: DefaultGuard,
}

impl Traces {
    fn record(sampler: Sampler) -> Self {
        let exporter = InMemorySpanExporter::default();
        let provider =
            SdkTracerProvider::builder().with_sampler(sampler).with_simple_exporter(exporter.clone());
        let layer = tracing_opentelemetry::layer().with_tracer(provider.build().tracer("tests"));
        let subscriber = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
        Self { exporter, store: MemoryStore::default(), _subscriber: subscriber }
    }

    /// Stores an event that a new request raises, and returns it with the request's context.
    fn request(&self, raise: impl FnOnce() -> Envelope) -> (Envelope, SpanContext) {
        let request = tracing::info_span!("request");
        let event = request.in_scope(raise);
        self.store.append_envelopes(std::slice::from_ref(&event)).unwrap();
        (event, request.context().span().span_context().clone())
    }

    fn relay(&self, router: RouterBuilder) -> TestRelay<MemoryStore> {
        TestRelay::new(self.store.clone(), router.build().unwrap())
    }

    fn named(&self, name: &str) -> Vec<SpanData> {
        self.exporter.get_finished_spans().unwrap().into_iter().filter(|span| span.name == name).collect()
    }
}

fn attributes(span: &SpanData) -> BTreeMap<&str, String> {
    span.attributes.iter().map(|label| (label.key.as_str(), label.value.to_string())).collect()
}

fn links(span: &SpanData) -> Vec<SpanId> {
    span.links.iter().map(|link| link.span_context.span_id()).collect()
}

#[outbox_tests::test(start_paused = true)]
async fn a_trace_continues_from_the_raise_to_the_handler() {
    let traces = Traces::record(Sampler::AlwaysOn);
    propagate().unwrap();
    let (raised, request) = traces.request(|| placed(3).with_correlation_id("request 7"));
    let traceparent = format!("00-{}-{}-01", request.trace_id(), request.span_id());
    assert_eq!(raised.headers, BTreeMap::from([("traceparent".to_owned(), traceparent)]));
    let handle = async |_: OrderPlaced| {
        let inner = Envelope::new(&NoteTaken { text: "caused".into() }).unwrap();
        let own = tracing::Span::current().context().span().span_context().span_id().to_string();
        assert!(inner.headers["traceparent"].contains(&own));
        Ok::<(), HandlerError>(())
    };
    traces.relay(Router::builder().on("tests.handle", handle)).drain().await.assert_all_dispatched();
    let handled = &traces.named("process tests.handle")[0];
    assert_eq!(links(handled), [request.span_id()]);
    assert_ne!(handled.span_context.trace_id(), request.trace_id());
    assert_eq!((&handled.span_kind, &handled.status), (&SpanKind::Consumer, &Status::Unset));
    let attributes = attributes(handled);
    for (name, value) in [
        ("event", "orders.order-placed.v1"),
        ("handler", "tests.handle"),
        ("messaging.system", "outbox"),
        ("messaging.operation.name", "process"),
        ("messaging.operation.type", "process"),
        ("messaging.destination.name", "orders.order-placed"),
        ("messaging.destination.subscription.name", "tests.handle"),
        ("messaging.message.id", &raised.message_id.to_string()),
        ("messaging.message.conversation_id", "request 7"),
    ] {
        assert_eq!(attributes[name], value);
    }
    assert!(!attributes.contains_key("messaging.batch.message_count"));
    assert_eq!(traces.named("outbox.mark").len(), 1);
    assert!(!format!("{:?}", traces.exporter.get_finished_spans()).contains("total_cents"));
}

#[outbox_tests::test(start_paused = true)]
async fn each_kind_of_failure_is_an_error_without_its_text() {
    let traces = Traces::record(Sampler::AlwaysOn);
    propagate().unwrap();
    traces.request(|| placed(1));
    let fail = async |_: OrderPlaced, message: MessageContext| match message.handler_id() {
        "tests.transient" => Err(HandlerError::transient("secret")),
        "tests.terminal" => Err(HandlerError::terminal("secret")),
        "tests.panic" => panic!("secret"),
        _ => std::future::pending::<Result<(), HandlerError>>().await,
    };
    let classes = ["transient", "terminal", "panic", "timeout"];
    let router =
        classes.iter().fold(Router::builder(), |router, class| router.on(&format!("tests.{class}"), fail));
    traces.relay(router.timeout("tests.timeout", Duration::from_secs(1))).pass().await;
    for class in classes {
        let span = &traces.named(&format!("process tests.{class}"))[0];
        assert_eq!((&span.status, &*attributes(span)["error.type"]), (&Status::error(class), class));
        assert!(!format!("{:?}", span.attributes).contains("secret"));
    }
}

#[outbox_tests::test(start_paused = true)]
async fn batches_and_publications_link_to_all_their_events() {
    let traces = Traces::record(Sampler::AlwaysOn);
    propagate().unwrap();
    let requests = [1, 2, 3].map(|order| traces.request(|| placed(order)).1.span_id());
    let router = Router::builder()
        .on_batch("tests.count", 10, async |_: Batch<OrderPlaced>| Ok::<(), HandlerError>(()))
        .publish(Publication::new("broker.orders", MemoryBroker::default()).event::<OrderPlaced>());
    traces.relay(router).drain().await.assert_all_dispatched();
    let batch = &traces.named("process tests.count")[0];
    assert_eq!(links(batch), requests);
    assert_eq!(attributes(batch)["messaging.batch.message_count"], "3");
    assert!(
        batch
            .links
            .iter()
            .all(|link| link.attributes.iter().any(|label| label.key.as_str() == "messaging.message.id"))
    );
    let sent = traces.named("send broker.orders");
    assert!(sent.iter().all(|span| span.span_kind == SpanKind::Client));
    assert_eq!(sent.iter().flat_map(links).collect::<Vec<_>>(), requests);
}

#[outbox_tests::test(start_paused = true)]
async fn each_sampled_request_leads_to_its_first_attempt() {
    let traces = Traces::record(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(0.5))));
    Propagation::new().with_request_as_parent().install().unwrap();
    let requests: Vec<_> = (0..64).map(|order| traces.request(|| placed(order)).1).collect();
    let fail_once = async |_: OrderPlaced, message: MessageContext| match message.attempt() {
        // With a delay of its own, no row is retried early, which would give its attempt back.
        1 => Err(HandlerError::transient("not yet").retry_after(Duration::from_secs(1))),
        _ => Ok(()),
    };
    let mut config = RelayConfig::default();
    config.circuit.failures = 1_000;
    let router = Router::builder().on("tests.handle", fail_once).independent("tests.handle");
    traces.relay(router).with_config(config).drain().await.assert_all_dispatched();
    let (first, retries): (Vec<_>, Vec<_>) =
        traces.named("process tests.handle").into_iter().partition(|span| attributes(span)["attempt"] == "1");
    let sampled = requests.iter().filter(|request| request.is_sampled());
    let sampled: BTreeSet<_> = sampled.map(|request| request.span_id().to_string()).collect();
    assert!((1..64).contains(&sampled.len()));
    assert_eq!(first.iter().map(|span| span.parent_span_id.to_string()).collect::<BTreeSet<_>>(), sampled);
    let traces: Vec<_> = requests.iter().map(SpanContext::trace_id).collect();
    assert!(!retries.is_empty());
    assert!(
        retries.iter().all(|span| links(span).len() == 1 && !traces.contains(&span.span_context.trace_id()))
    );
}

#[outbox_tests::test(start_paused = true)]
async fn a_call_after_an_outage_begins_a_new_trace() {
    let traces = Traces::record(Sampler::AlwaysOn);
    Propagation::new().with_request_as_parent().install().unwrap();
    let (_, request) = traces.request(|| placed(1));
    let down_once = || {
        let is_down = AtomicBool::new(true);
        let result = move || {
            if is_down.swap(false, Relaxed) { Err(HandlerError::unavailable("down")) } else { Ok(()) }
        };
        let result = Arc::new(result);
        move |_: OrderPlaced| std::future::ready(result())
    };
    let router = Router::builder().on("tests.shared", down_once()).on("other.own", down_once());
    traces.relay(router.independent("other.own")).drain().await.assert_all_dispatched();
    for name in ["process tests.shared", "process other.own"] {
        assert_eq!(joined(&traces.named(name), &request), [true, false], "{name}");
    }
}

async fn catch_up(relay: &TestRelay<impl Inspect + OutboxOperator + Clone>) {
    // Only a relay with a program name subscribes its handlers.
    let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
    Relay::new(relay.store().clone(), relay.router().clone())
        .with_config(config)
        .run(async {})
        .await
        .unwrap();
    relay
        .store()
        .catch_up(&repeating("tests.handle", chrono::DateTime::UNIX_EPOCH), "ann", None)
        .await
        .unwrap();
}

/// Returns whether each span is in the request's trace, after checking that it links to the request.
fn joined(spans: &[SpanData], request: &SpanContext) -> Vec<bool> {
    assert!(spans.iter().all(|span| links(span) == [request.span_id()]));
    spans.iter().map(|span| span.span_context.trace_id() == request.trace_id()).collect()
}

#[outbox_tests::test]
async fn a_catch_up_begins_a_new_trace_and_a_header_is_read_in_any_case() {
    let traces = Traces::record(Sampler::AlwaysOn);
    Propagation::new().with_request_as_parent().install().unwrap();
    let (_, request) = traces.request(|| {
        let mut event = placed(1);
        let context = event.headers.remove("traceparent").unwrap();
        event.with_header("Traceparent", context)
    });
    let mut relay =
        traces.relay(Router::builder().on("tests.handle", async |_: OrderPlaced| Ok::<(), HandlerError>(())));
    relay.drain().await.assert_all_dispatched();
    catch_up(&relay).await;
    relay.drain().await.assert_all_dispatched();
    assert_eq!(joined(&traces.named("process tests.handle"), &request), [true, false]);
}

for_each_database! { a_catch_up_marks_only_traced_events }

async fn a_catch_up_marks_only_traced_events(database: &TestDatabase) {
    let subject = Sql::new(database);
    let events = [placed(1), placed(2).with_header("Traceparent", "a\0\"}")];
    subject.append(&events).await;
    let (sender, received) = std::sync::mpsc::channel();
    let record = move |order: OrderPlaced, message: MessageContext| {
        sender.send((order.order_id, message.headers().clone())).unwrap();
        std::future::ready(Ok::<(), HandlerError>(()))
    };
    let router = Router::builder().on("tests.handle", record).independent("tests.handle");
    let mut relay = TestRelay::new(subject.store().clone(), router.build().unwrap());
    let handled = async |relay: &mut TestRelay<_>| {
        relay.drain().await.assert_all_dispatched();
        received.try_iter().collect::<BTreeMap<_, _>>().into_values().collect::<Vec<_>>()
    };
    let mut expected = events.map(|event| event.headers);
    assert_eq!(handled(&mut relay).await, expected);
    catch_up(&relay).await;
    expected[1].insert("outbox-catch-up".into(), "true".into());
    assert_eq!(handled(&mut relay).await, expected);
}

/// A format other than W3C's.
#[derive(Debug)]
struct OwnFormat;

impl TextMapPropagator for OwnFormat {
    fn inject_context(&self, context: &Context, injector: &mut dyn Injector) {
        let span = context.span().span_context().clone();
        injector.set("own-trace", format!("{}:{}", span.trace_id(), span.span_id()));
    }

    fn extract_with_context(&self, context: &Context, extractor: &dyn Extractor) -> Context {
        let Some((trace, span)) = extractor.get("own-trace").and_then(|text| text.split_once(':')) else {
            return context.clone();
        };
        let (trace, span) = (TraceId::from_hex(trace).unwrap(), SpanId::from_hex(span).unwrap());
        context.with_remote_span_context(SpanContext::new(
            trace,
            span,
            TraceFlags::SAMPLED,
            true,
            TraceState::default(),
        ))
    }

    fn fields(&self) -> FieldIter<'_> {
        FieldIter::new(&[])
    }
}

#[outbox_tests::test(start_paused = true)]
async fn the_propagator_of_the_application_carries_context_and_bounded_baggage() {
    let traces = Traces::record(Sampler::AlwaysOn);
    set_text_map_propagator(TextMapCompositePropagator::new(vec![
        Box::new(OwnFormat),
        Box::new(BaggagePropagator::new()),
    ]));
    propagate().unwrap();
    let raise_without = |header: &str| {
        let baggage = [KeyValue::new("tenant", "acme"), KeyValue::new("note", "x".repeat(2_000))];
        let _active = Context::current_with_baggage(baggage).attach();
        let chosen = EventMetadata::default().with_header("baggage", "a=b").scope_sync(|| placed(1));
        assert_eq!(chosen.headers["baggage"], "a=b");
        let mut event = placed(1);
        assert_eq!(event.headers["baggage"], "tenant=acme");
        event.headers.remove(header).unwrap();
        event
    };
    // The second is like an event of an earlier release.
    let requests =
        ["traceparent", "own-trace"].map(|header| traces.request(|| raise_without(header)).1.span_id());
    let handle = async |_: OrderPlaced| {
        assert_eq!(Context::current().baggage().get("tenant").unwrap().as_str(), "acme");
        assert_eq!(placed(2).headers["baggage"], "tenant=acme");
        Ok::<(), HandlerError>(())
    };
    traces.relay(Router::builder().on("tests.handle", handle)).drain().await.assert_all_dispatched();
    assert_eq!(traces.named("process tests.handle").iter().flat_map(links).collect::<Vec<_>>(), requests);
}
