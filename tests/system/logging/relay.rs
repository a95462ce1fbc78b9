use outbox_core::{HandlerError, Relay, RelayConfig, Router, testing::MemoryStore};
use outbox_seaorm::{SeaOrmStore, notify};
use outbox_tests::{
    events::{CodeRequested, OrderPlaced, placed},
    log::Log,
    wait::until,
};
use sea_orm::{ConnectOptions, Database};
use std::time::Duration;
use tracing::Level;

fn router() -> Router {
    let refuse = |_: OrderPlaced| async { Err::<(), _>(HandlerError::terminal("no such address")) };
    let retry = |_: OrderPlaced| async { Err::<(), _>(HandlerError::transient("busy")) };
    Router::builder().on("mail.confirm", refuse).on("stock.reserve", retry).build().unwrap()
}

#[outbox_tests::test]
async fn a_relay_logs_what_it_handles_and_which_handlers_fail() {
    let (log, _guard) = Log::start(Level::INFO);
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let relay = Relay::new(store.clone(), router());
    relay.run(until("the event is retried", async || store.rows()[0].last_error.is_some())).await.unwrap();
    let text = log.text();
    let lines: Vec<_> = text.lines().collect();
    assert!(lines[0].contains("the relay has started"), "{text}");
    assert!(lines[0].contains(r#"handles="orders.order-placed.v1 [mail.confirm, stock.reserve]""#), "{text}");
    assert!(lines[1].contains(r#"handler="mail.confirm, stock.reserve""#), "{text}");
    assert!(lines[2].contains("the relay has stopped"), "{text}");
    assert_eq!(lines.len(), 3, "{text}");
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_logs_what_it_leaves_to_others_when_it_stops() {
    let (log, _guard) = Log::start(Level::INFO);
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1), placed(2)]).unwrap();
    let endless = |_: OrderPlaced| std::future::pending::<Result<(), HandlerError>>();
    let router = Router::builder().on("tests.endless", endless).build().unwrap();
    let relay =
        Relay::new(store, router).with_config(RelayConfig { concurrency: 1, ..RelayConfig::default() });
    relay.run(tokio::time::sleep(Duration::from_secs(1))).await.unwrap();
    let text = log.text();
    assert!(text.contains("released=1 interrupted=1") && text.contains("the relay has stopped"), "{text}");
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_reports_each_event_that_nothing_handles_once() {
    let (log, _guard) = Log::start(Level::WARN);
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1), placed(2)]).unwrap();
    let accept = |_: CodeRequested| async { Ok::<(), HandlerError>(()) };
    let relay = Relay::new(store, Router::builder().on("tests.accept", accept).build().unwrap());
    relay.run(tokio::time::sleep(Duration::from_mins(5))).await.unwrap();
    let text = log.text();
    assert!(
        text.contains("no running relay handles this event") && text.contains("orders.order-placed.v1"),
        "{text}"
    );
    assert_eq!(text.lines().count(), 1, "{text}");
}

/// The guide advises these options.
#[outbox_tests::test]
async fn an_idle_relay_logs_no_statements() {
    let mut options = ConnectOptions::new("sqlite::memory:");
    options.sqlx_logging(false);
    let db = Database::connect(options).await.unwrap();
    outbox_seaorm::migrate(&db).await.unwrap();
    let (log, _guard) = Log::start(Level::INFO);
    let relay = Relay::new(SeaOrmStore::new(db), router());
    relay.run(tokio::time::sleep(Duration::from_millis(50))).await.unwrap();
    let text = log.text();
    assert!(text.lines().count() == 2 && text.contains("the relay has started"), "{text}");
}

/// Nothing reads the result of a spawned task.
#[outbox_tests::test]
async fn a_database_without_wake_ups_is_logged() {
    let db = Database::connect("sqlite::memory:").await.unwrap();
    let (log, _guard) = Log::start(Level::WARN);
    tokio::spawn(notify::forward_wakeups(db.clone())).await.unwrap().unwrap_err();
    tokio::spawn(notify::receive_wakeups(db)).await.unwrap().unwrap_err();
    let text = log.text();
    assert_eq!(text.matches("has no wake-ups between processes").count(), 2, "{text}");
}

#[outbox_tests::test(start_paused = true)]
async fn after_a_kill_the_next_relay_logs_the_wait_and_the_recovery() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1), placed(2).with_ordering_key("k")]).unwrap();
    let (log, _guard) = Log::start(Level::INFO);
    let endless = |_: OrderPlaced| std::future::pending::<Result<(), HandlerError>>();
    let killed = Relay::new(store.clone(), Router::builder().on("tests.work", endless).build().unwrap());
    assert!(tokio::time::timeout(Duration::from_secs(1), killed.run(std::future::pending())).await.is_err());
    let works = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let next = Relay::new(store, Router::builder().on("tests.work", works).build().unwrap());
    next.run(tokio::time::sleep(Duration::from_secs(40))).await.unwrap();
    let text = log.text();
    assert_eq!(text.matches("if one was killed").count(), 1, "{text}");
    assert_eq!(text.matches("recovered events whose relay stopped").count(), 2, "{text}");
}

#[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_core::OutboxEvent)]
#[outbox(name = "log.field-lost", version = 1)]
struct FieldLost {
    #[allow(deprecated)]
    #[serde(skip_deserializing)]
    number: u32,
}

#[outbox_tests::test]
async fn a_payload_that_changes_and_handlers_that_can_reorder_are_logged_once() {
    let (log, _guard) = Log::start(Level::WARN);
    for number in 1..3 {
        outbox_core::Envelope::new(&FieldLost { number }).unwrap();
    }
    let first = async |_: FieldLost| Ok::<(), HandlerError>(());
    let second = async |_: outbox_tests::events::OrderNumbered| Ok::<(), HandlerError>(());
    let router = Router::builder().on("search.add", first).on("search.remove", second).independent("*");
    Relay::new(MemoryStore::default(), router.build().unwrap()).run(async {}).await.unwrap();
    let text = log.text();
    let lines: Vec<_> = text.lines().collect();
    assert!(lines.len() == 2 && lines[0].contains("untagged") && lines[1].contains("EventSet"), "{text}");
}
