use outbox_core::{
    Call, Envelope, EventBuffer, EventMetadata, FromMessage, HandlerError, MessageContext, MessageId,
    OutboxStore, Relay, RelayConfig, Router, State, testing::MemoryStore,
};
use outbox_seaorm::{Outbox, SaveError, SeaOrmStore, append, hooks};
use outbox_tests::{
    database::TestDatabase,
    entities::Order,
    events::{NoteTaken, OrderPlaced, OrderShipped},
    for_each_database,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement, TransactionTrait};
use std::sync::{Arc, Mutex};

for_each_database! {
    events_written_by_a_handler_name_the_handled_message,
}

const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Envelopes created while a handler ran.
type Created = Arc<Mutex<Vec<Envelope>>>;

fn note(text: &str) -> Envelope {
    Envelope::new(&NoteTaken { text: text.to_owned() }).unwrap()
}

/// Causation id, correlation id and trace context.
fn origin(envelope: &Envelope) -> (Option<MessageId>, Option<&str>, Option<&str>) {
    let trace = envelope.headers.get("traceparent").map(String::as_str);
    (envelope.causation_id, envelope.correlation_id.as_deref(), trace)
}

/// Writes events in every possible way.
async fn write_all(_: OrderPlaced, State(db): State<DatabaseConnection>) -> Result<(), HandlerError> {
    let mut order = Order::place("A-1");
    order.raise(OrderShipped { carrier: "raised".into() });
    order.save(&db).await?;
    let tx = db.begin().await?;
    append(&tx, OrderShipped { carrier: "appended".into() }).await?;
    Outbox::default().append_once(&tx, MessageId::new(), OrderShipped { carrier: "once".into() }).await?;
    hooks::raise(&tx, "order", 7, OrderShipped { carrier: "hook".into() }).await?;
    tx.commit().await?;
    Ok(())
}

async fn events_written_by_a_handler_name_the_handled_message(database: &TestDatabase) {
    let db = &database.db;
    let cause = Envelope::new(&OrderPlaced { order_id: 1, total_cents: 1 }).unwrap();
    let id = cause.message_id;
    assert_eq!(origin(&cause), (None, None, None), "there is no handled message");
    let cause = cause.with_header("traceparent", TRACE).with_header("tracestate", "a=b");
    let tx = db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, &[cause.with_header("tenant", "acme")]).await.unwrap();
    tx.commit().await.unwrap();

    let router = Router::builder().state(db.clone()).on("tests.write-all", write_all).build().unwrap();
    let relay = Relay::new(SeaOrmStore::new(db.clone()), router);
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
    assert_eq!(database.count("outbox").await, 6);
    let headers = [("traceparent".to_owned(), TRACE.to_owned()), ("tracestate".to_owned(), "a=b".to_owned())];
    for message in messages(database).await.into_iter().filter(|message| *message != id) {
        let stored = relay.store().find(message).await.unwrap().unwrap().envelope;
        assert_eq!(origin(&stored), (Some(id), Some(id.to_string().as_str()), Some(TRACE)));
        assert_eq!(stored.headers, headers.clone().into(), "only the headers of the trace are copied");
    }
}

/// The ids of all stored messages.
async fn messages(database: &TestDatabase) -> Vec<MessageId> {
    let backend = database.db.get_database_backend();
    let sql = "SELECT message_id FROM outbox ORDER BY id";
    let rows = database.db.query_all_raw(Statement::from_string(backend, sql)).await.unwrap();
    rows.iter().map(|row| row.try_get::<uuid::Uuid>("", "message_id").unwrap().into()).collect()
}

/// Handles messages in memory, and returns the envelopes that the handler created.
async fn handled<H, Args>(causes: Vec<Envelope>, handler: impl FnOnce(Created) -> H) -> Vec<Envelope>
where
    H: outbox_core::Handler<Args>,
{
    let created = Created::default();
    let store = MemoryStore::default();
    store.append_envelopes(&causes).unwrap();
    let router = Router::builder().on("tests.make", handler(created.clone())).build().unwrap();
    let report = Relay::new(store, router).pass().await.unwrap();
    assert_eq!(report.claimed, causes.len() as u64);
    std::mem::take(&mut *created.lock().unwrap())
}

fn cause() -> Envelope {
    Envelope::new(&OrderPlaced { order_id: 1, total_cents: 1 }).unwrap()
}

#[outbox_tests::test]
async fn the_correlation_id_is_passed_on_through_several_messages() {
    let first = cause().with_correlation_id("request 7").with_header("traceparent", TRACE);
    let id = first.message_id;
    let second = handled(vec![first], |created| {
        move |_: OrderPlaced| {
            let created = created.clone();
            async move {
                tokio::task::yield_now().await;
                created.lock().unwrap().push(cause());
                Ok::<(), HandlerError>(())
            }
        }
    });
    let second = second.await.remove(0);
    assert_eq!(origin(&second), (Some(id), Some("request 7"), Some(TRACE)));
    let id = second.message_id;
    let third = handled(vec![second], |created| {
        move |_: OrderPlaced| {
            // Before the handler returns its future.
            created.lock().unwrap().push(cause());
            std::future::ready(Ok::<(), HandlerError>(()))
        }
    });
    assert_eq!(origin(&third.await[0]), (Some(id), Some("request 7"), Some(TRACE)));
    assert_eq!(origin(&cause()), (None, None, None), "the handler has finished");
}

#[outbox_tests::test]
async fn values_set_by_the_application_are_kept() {
    let (first, other) = (cause().with_header("traceparent", TRACE), MessageId::new());
    let all = handled(vec![first], |created| {
        move |_: OrderPlaced| {
            let created = created.clone();
            async move {
                let set = note("set").with_correlation_id("mine").with_causation_id(other);
                let mut cleared = note("cleared");
                cleared.causation_id = None;
                created.lock().unwrap().extend([set.with_header("traceparent", "another"), cleared]);
                Ok::<(), HandlerError>(())
            }
        }
    });
    let all = all.await;
    assert_eq!(origin(&all[0]), (Some(other), Some("mine"), Some("another")));
    assert_eq!(all[1].causation_id, None);
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_handlers_do_not_mix_up_their_messages() {
    let causes: Vec<_> = (0..20).map(|_| cause()).collect();
    let all = handled(causes, |created| {
        move |_: OrderPlaced, cx: MessageContext| {
            let created = created.clone();
            async move {
                for _ in 0..5 {
                    let raised = cause();
                    assert_eq!(raised.causation_id, Some(cx.message_id()));
                    created.lock().unwrap().push(raised);
                    tokio::task::yield_now().await;
                }
                Ok::<(), HandlerError>(())
            }
        }
    });
    assert_eq!(all.await.len(), 100, "a failed assertion would have ended a handler early");
}

#[outbox_tests::test]
async fn a_spawned_task_has_no_cause_unless_it_uses_the_scope() {
    let first = cause();
    let id = first.message_id;
    let all = handled(vec![first], |created| {
        move |_: OrderPlaced, cx: MessageContext| {
            let created = created.clone();
            async move {
                let alone = tokio::spawn(async { note("alone") });
                let scoped = tokio::spawn(cx.scope(async { note("scoped") }));
                let context = cx.clone();
                let blocking = tokio::task::spawn_blocking(move || context.scope_sync(|| note("blocking")));
                let all = [alone.await?, scoped.await?, blocking.await?];
                created.lock().unwrap().extend(all);
                Ok::<(), HandlerError>(())
            }
        }
    });
    let causes: Vec<_> = all.await.iter().map(|envelope| envelope.causation_id).collect();
    assert_eq!(causes, [None, Some(id), Some(id)]);
}

#[outbox_tests::test]
async fn the_current_metadata_gives_a_spawned_task_the_origin_of_its_parent() {
    let spawn = async || {
        let scoped = tokio::spawn(EventMetadata::current().scope(async { note("scoped") }));
        let too_late = tokio::spawn(async { EventMetadata::current().scope(async { note("late") }).await });
        [note("parent"), scoped.await.unwrap(), too_late.await.unwrap()]
    };
    let request = EventMetadata::default().with_correlation_id("request-1").with_header("user", "ann");
    let [parent, scoped, too_late] = request.scope(spawn()).await;
    assert_eq!((origin(&scoped), &scoped.headers), (origin(&parent), &parent.headers));
    assert_eq!((&*scoped.headers["user"], too_late.headers.get("user")), ("ann", None));

    let first = cause();
    let id = first.message_id;
    let all = handled(vec![first], |created| {
        move |_: OrderPlaced| {
            let created = created.clone();
            async move {
                let all = spawn().await;
                created.lock().unwrap().extend(all);
                Ok::<(), HandlerError>(())
            }
        }
    });
    let all = all.await;
    assert_eq!((origin(&all[1]), all[1].causation_id), (origin(&all[0]), Some(id)));
    assert_eq!(origin(&all[2]), (None, None, None));
}

#[outbox_tests::test]
async fn the_cause_is_set_when_an_event_is_raised_and_not_when_it_is_saved() {
    let kept: Arc<Mutex<Option<Order>>> = Arc::default();
    let first = cause();
    let id = first.message_id;
    let slot = kept.clone();
    handled(vec![first], |_| {
        move |_: OrderPlaced| {
            // `place` raises an event with a closure that runs later, during the save.
            *slot.lock().unwrap() = Some(Order::place("A-1"));
            std::future::ready(Ok::<(), HandlerError>(()))
        }
    })
    .await;
    let db = sea_orm::Database::connect("sqlite::memory:").await.unwrap();
    outbox_seaorm::migrate(&db).await.unwrap();
    outbox_tests::entities::create_tables(&db).await.unwrap();
    let mut order = kept.lock().unwrap().take().unwrap();
    order.save(&db).await.map_err(|error: SaveError| error.to_string()).unwrap();
    let found = outbox_tests::database::count(&db, "outbox WHERE causation_id IS NOT NULL").await.unwrap();
    assert_eq!(found, 1, "caused by {id}");
}

/// An argument that creates an event when it is built, and another one when it is dropped.
struct Creator(Created);

impl FromMessage for Creator {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let created = call.state::<Created>().ok_or_else(|| HandlerError::transient("no list"))?;
        created.lock().unwrap().push(note("built"));
        Ok(Self(created))
    }
}

impl Drop for Creator {
    fn drop(&mut self) {
        self.0.lock().unwrap().push(note("dropped"));
    }
}

async fn panics(_: OrderPlaced, State(list): State<Created>) -> Result<(), HandlerError> {
    list.lock().unwrap().push(note("called"));
    panic!("the next handler on this thread must not inherit the cause");
}

#[outbox_tests::test]
async fn every_step_of_a_handler_has_its_message_as_cause_and_later_code_has_not() {
    let list = Created::default();
    let store = MemoryStore::default();
    let (first, second) = (cause(), cause());
    let ids = [first.message_id, second.message_id];
    store.append_envelopes(&[first, second]).unwrap();
    let hangs = |_: OrderPlaced, creator: Creator| async move {
        std::future::pending::<()>().await;
        drop(creator);
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder()
        .state(list.clone())
        .on("tests.panics", panics)
        .on("tests.hangs", hangs)
        .build()
        .unwrap();
    let config =
        RelayConfig { handler_timeout: std::time::Duration::from_millis(1), ..RelayConfig::default() };
    let report = Relay::new(store, router).with_config(config).pass().await.unwrap();
    assert_eq!(report.claimed, 2);
    let all = list.lock().unwrap();
    for id in ids {
        let of_message = all.iter().filter(|envelope| envelope.causation_id == Some(id)).count();
        assert_eq!(of_message, 3, "called, built and dropped");
    }
    assert_eq!((all.len(), origin(&cause())), (6, (None, None, None)));
}

#[outbox_tests::test]
async fn a_request_gives_its_metadata_to_all_its_events() {
    let request = EventMetadata::default().with_correlation_id("request 7").with_header("tenant", "acme");
    assert!(!format!("{request:?}").contains("acme"), "a header can be private");
    let raised = request.scope(async {
        tokio::task::yield_now().await;
        let page = EventMetadata::default().with_header("page", "2");
        let mut events = EventBuffer::<()>::default();
        events.raise(OrderShipped { carrier: "raised".into() });
        events.raise_with(|()| OrderShipped { carrier: "raised later".into() });
        let raised = events.resolve(&()).unwrap();
        events.discard();
        (raised, page.scope_sync(|| note("inner")), note("outer"))
    });
    let (raised, inner, outer) = raised.await;
    for envelope in raised.iter().chain([&inner, &outer]) {
        assert_eq!(origin(envelope), (None, Some("request 7"), None));
        assert_eq!(envelope.headers["tenant"], "acme");
    }
    assert_eq!((raised.len(), inner.headers.len(), outer.headers.len()), (2, 2, 1));
    assert_eq!(origin(&cause()), (None, None, None), "the request has ended");
}

#[outbox_tests::test]
async fn a_handler_adds_metadata_to_that_of_its_message() {
    let first = cause().with_correlation_id("request 7").with_header("traceparent", TRACE);
    let id = first.message_id;
    let created = handled(vec![first], |created| {
        move |_: OrderPlaced| {
            let created = created.clone();
            let tenant = EventMetadata::default().with_header("tenant", "acme");
            tenant.scope(async move {
                created.lock().unwrap().push(cause());
                Ok::<(), HandlerError>(())
            })
        }
    });
    let created = created.await.remove(0);
    assert_eq!(origin(&created), (Some(id), Some("request 7"), Some(TRACE)));
    assert_eq!(created.headers["tenant"], "acme");
}
