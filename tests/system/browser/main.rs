//! The tests that need a real browser: the operator's console, and the parser of AsyncAPI.

/// Who may see and do what.
mod access;
/// Replays, skips, pauses and purges.
mod actions;
/// The official parser accepts our documents.
mod asyncapi;
/// A browser that a test controls.
mod backfills;
mod browser;
/// Calls that mustn't repeat.
mod calls;
/// Outages, many problems at once, and the lists behind the numbers.
mod causes;
/// Charts, and the time until a backlog is gone.
mod charts;
/// The command `outbox web`.
mod command;
/// Handlers, and the events that were handed over to them.
mod customers;
mod deliveries;
/// Forms act once, and on the values that they show.
mod forms;
/// Requests to the console without a browser.
mod http;
/// The same actions without a mouse.
mod keyboard;
/// Lists, counts and states are true, or show that they are incomplete.
mod lists;
/// Sizes, colours, accessibility, times and the screenshots of the docs.
mod looks;
/// A console behind a proxy with a prefix, and one on MongoDB.
mod mounts;
/// Operators who work at the same time.
mod operators;
/// Replays in many steps.
mod replay_many;
/// Forms and addresses, as people fill them in.
mod typed;
/// Updates of open pages, and a database that is away.
mod updates;

#[path = "../../it/contracts/asyncapi/by_hand.rs"]
mod by_hand;
#[path = "../../it/contracts/asyncapi/samples.rs"]
mod samples;

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn},
};
use outbox_core::{
    Envelope, ErrorClass, EventName, MessageId, OutboxOperator, OutboxStore, RowId,
    observe::ClaimedRow,
    operate::{HandlerSets, Pause, Progress},
    spi::{
        Announcement, AttemptOutcome, ClaimRequest, FailedAttempt, LeaseToken, Mark, Recovery, Transition,
    },
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::{Backend, TestDatabase},
    subject::{Sql, Subject},
};
use outbox_web::{Console, Operator};
use std::time::Duration;
use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle};

/// A service with the console below `/ops/outbox`.
struct Service {
    address: String,
    stop: oneshot::Sender<()>,
    task: JoinHandle<std::io::Result<()>>,
}

impl Service {
    /// Starts the console for one operator, or for nobody.
    async fn start(console: Console, operator: Option<Operator>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}/ops/outbox/", listener.local_addr().unwrap());
        let sign_in = from_fn(move |mut request: Request, next: Next| {
            if let Some(operator) = operator.clone() {
                request.extensions_mut().insert(operator);
            }
            next.run(request)
        });
        let app = Router::new().nest_service("/ops/outbox", console.into_router().layer(sign_in));
        let (stop, stopped) = oneshot::channel::<()>();
        let server = axum::serve(listener, app).with_graceful_shutdown(async { drop(stopped.await) });
        Self { address, stop, task: tokio::spawn(server.into_future()) }
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.address)
    }
}

fn ann() -> Operator {
    Operator::new("ann").may_act(true)
}

fn console(database: &TestDatabase) -> Console {
    Console::new(SeaOrmStore::new(database.db.clone())).name("shop", "production")
}

async fn database(test: &str) -> TestDatabase {
    TestDatabase::ready(Backend::Sqlite, test).await
}

const INVOICE: &str = "billing.invoice-requested";
const HANDLER: &str = "billing.create-invoice";
const HTML: &str = "<img src=x onerror=alert(1)>";

fn routes() -> Vec<EventName> {
    [(INVOICE, 1), ("orders.order-placed", 2), ("customers.address-changed", 1), ("orders.order-paid", 1)]
        .map(|(name, version)| EventName::new(name, version))
        .to_vec()
}

fn event(name: &str, key: &str) -> Envelope {
    let payload = format!(r#"{{"order":"{key}","amount":9007199254740993,"price":1.10}}"#);
    let version = if name == "orders.order-placed" { 2 } else { 1 };
    let mut envelope = Envelope::stored(MessageId::new(), name.to_owned(), version, payload);
    envelope.ordering_key = Some(key.to_owned());
    envelope.occurred_at = chrono::Utc::now();
    if let Some((kind, id)) = key.split_once('/') {
        (envelope.aggregate_type, envelope.aggregate_id) = (Some(kind.to_owned()), Some(id.to_owned()));
        envelope.aggregate_version = Some(3);
    }
    envelope
}

async fn claim(store: &SeaOrmStore) -> (LeaseToken, Vec<ClaimedRow>) {
    let routes = routes();
    let request = ClaimRequest {
        claimed_by: "shop-7f9c4d:1:1:a3f2",
        token: LeaseToken::new(),
        lease: Duration::from_mins(1),
        limit: 500,
        event_limit: 500,
        max_bytes: u64::MAX,
        max_crashes: 4,
        routes: &routes,
        proceed: &[],
        since: None,
        report_on: None,
    };
    let recovery = Recovery::Beside { slots: 100, single: true };
    (request.token, store.claim_ordered(&request, recovery).await.unwrap().rows)
}

/// Handles all events that are due: each gets its transition.
async fn handle(store: &SeaOrmStore, mut transition: impl FnMut(usize) -> Transition) {
    let (token, rows) = claim(store).await;
    assert!(!rows.is_empty(), "nothing is due");
    let mark = |(n, row): (usize, &ClaimedRow)| Mark {
        id: row.id,
        token,
        transition: transition(n),
        is_replay: row.replay > 0,
    };
    let marks: Vec<_> = rows.iter().enumerate().map(mark).collect();
    store.mark(&marks).await.unwrap();
}

fn failure(class: ErrorClass, error: &str) -> AttemptOutcome {
    let failed = FailedAttempt { handler: Some(HANDLER.into()), class, error: error.into() };
    AttemptOutcome::new(Progress::new(), vec![failed])
}

fn dead(class: ErrorClass, error: &str) -> Transition {
    Transition::Dead(failure(class, error))
}

const TIMEOUT: &str = "payments.example did not answer within 30 s (POST /v2/invoices)";

/// Stores one more event and lets it die of a timeout.
async fn another_dies(database: &TestDatabase, key: &str) -> RowId {
    let subject = Sql::new(database);
    let id = subject.append(&[event(INVOICE, key)]).await[0];
    handle(subject.store(), |_| dead(ErrorClass::Timeout, TIMEOUT)).await;
    id
}

/// Announces a relay with the handlers of the shop.
async fn announce(store: &SeaOrmStore, relay: &str) {
    let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
    let mut handlers: HandlerSets =
        routes().into_iter().map(|event| (event, ids(&["search.index-order"]))).collect();
    handlers
        .insert(EventName::new(INVOICE, 1), ids(&[HANDLER, "kafka.billing-events", "mail.invoice-notice"]));
    let lasts = Duration::from_hours(1);
    let publications = &["kafka.billing-events"][..];
    let handlers = &handlers;
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay,
        handlers,
        publications,
        proceed: &[],
        lasts,
        is_new: true,
    };
    store.announce(&announcement).await.unwrap();
}

/// A shop with three problems: 120 dead letters of one event (118 `timeout`, 2 `uncertain`), an event that no relay
/// handles, and a paused handler. Returns the ids of the dead letters. The last one has more than 53 bits, and the first
/// one has HTML in its error.
async fn shop(database: &TestDatabase) -> Vec<RowId> {
    let subject = Sql::new(database);
    let store = subject.store();
    announce(store, "shop-7f9c4d:1:1:a3f2").await;
    announce(store, "shop-7f9c4d:2:1:99b0").await;
    let placed: Vec<_> = (1..=3).map(|n| event("orders.order-placed", &format!("order/{n}"))).collect();
    subject.append(&placed).await;
    handle(store, |_| Transition::Dispatched).await;
    let invoices: Vec<_> = (1..=120).map(|n| event(INVOICE, &format!("order/{}", 48_000 + n))).collect();
    let mut ids = subject.append(&invoices).await;
    handle(store, |_| Transition::Retry {
        delay: Duration::ZERO,
        outcome: failure(ErrorClass::Transient, "connection refused"),
    })
    .await;
    handle(store, |n| match n {
        0 => dead(ErrorClass::Timeout, HTML),
        1 | 2 => dead(ErrorClass::Uncertain, "payments.example closed the connection before it answered; the invoice may exist. Look there before you replay."),
        _ => dead(ErrorClass::Timeout, TIMEOUT),
    })
    .await;
    if database.backend == Backend::Sqlite {
        let last = ids.pop().unwrap();
        ids.push(enlarge(database, last).await);
    }
    subject.append(&[event("customers.address-changed", "customer/20771")]).await;
    let outcome = || failure(ErrorClass::Transient, "connection refused");
    handle(store, |_| Transition::Retry { delay: Duration::from_secs(590), outcome: outcome() }).await;
    let behind = [("order/48120", 4), ("order/48071", 3), ("order/48052", 2), ("customer/20771", 1)];
    let behind = behind.iter().flat_map(|(key, n)| (0..*n).map(|_| event("orders.order-paid", key)));
    subject.append(&behind.collect::<Vec<_>>()).await;
    assert_eq!(claim(store).await.1, [], "this takes the turn from events of blocked keys");
    subject.append(&[event("shipping.label-printed", "parcel/7")]).await;
    let handler = Pause::Handler("search.index-order".into());
    store.pause(&handler, "ben", Some("reindexing, until 04:00")).await.unwrap();
    ids
}

/// Gives an event an id that JavaScript would round.
async fn enlarge(database: &TestDatabase, last: RowId) -> RowId {
    let large = RowId((1 << 53) + 1);
    for sql in [
        format!("UPDATE outbox SET id = {large} WHERE id = {last}"),
        format!("UPDATE outbox_attempts SET outbox_id = {large} WHERE outbox_id = {last}"),
    ] {
        sea_orm::ConnectionTrait::execute_unprepared(&database.db, &sql).await.unwrap();
    }
    large
}
