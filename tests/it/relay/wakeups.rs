use outbox_core::{
    HandlerError, Relay, RelayConfig, RelayHandle, Router,
    consume::Consumer,
    observe::Observed,
    publish::{Outgoing, Publisher},
    testing::MemoryBroker,
    wake_relays,
};
use outbox_seaorm::{OutboxTransaction, Scheduled, StartOptions, TableNames, notify};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    running::Running,
    subject::append_elsewhere,
    wait::until,
};
use sea_orm::{ConnectionTrait, TransactionTrait, sqlx::postgres::PgListener};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    received_messages_and_other_commits_do_not_silence_the_relay,
    rolled_back_events_do_not_silence_the_relay,
    a_commit_wakes_no_relay_of_other_tables_or_for_later_events,
    a_forwarded_wake_up_names_its_outbox on [postgres], // The others have no wake-ups between processes.
}

const PLACED: OrderPlaced = OrderPlaced { order_id: 1, total_cents: 1 };

#[allow(clippy::unused_async)]
async fn accept(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

/// A relay that doesn't poll during a test.
struct Sleeper<'a> {
    database: &'a TestDatabase,
    prefix: &'static str,
    relay: RelayHandle,
    /// The number of its claims. A poll has two, for ordered and unordered events. On PostgreSQL, a wake-up can need only one.
    claims: Arc<AtomicUsize>,
}

impl<'a> Sleeper<'a> {
    async fn start(database: &'a TestDatabase, prefix: &'static str) -> Self {
        let hour = Duration::from_hours(1);
        let claims = Arc::new(AtomicUsize::new(0));
        let counted = claims.clone();
        let count = move |observed: &Observed<'_>| {
            counted.fetch_add(usize::from(matches!(observed, Observed::Claimed { .. })), SeqCst);
        };
        let options = StartOptions::new()
            .tables(TableNames::new().prefix(prefix))
            .config(RelayConfig { poll_min: hour, poll_max: hour, ..RelayConfig::default() })
            .router(|router| router.on("wakeups.accept", accept))
            .relay(|relay: Relay<_>| relay.observe(count));
        let relay = options.start(&database.db).await.unwrap();
        until("it has claimed once", async || claims.load(SeqCst) >= 2).await;
        Self { database, prefix, relay, claims }
    }

    fn tables(&self) -> TableNames {
        TableNames::new().prefix(self.prefix)
    }

    async fn until_dispatched(&self, events: i64) {
        let dispatched = format!("{}outbox WHERE status = 'dispatched'", self.prefix);
        until("the relay was woken", async || self.database.count(&dispatched).await == events).await;
    }

    async fn save(&self) {
        let outbox = self.tables().outbox();
        OutboxTransaction::run(&self.database.db, async |tx| outbox.append(tx, PLACED).await).await.unwrap();
    }
}

async fn received_messages_and_other_commits_do_not_silence_the_relay(database: &TestDatabase) {
    let sleeper = Sleeper::start(database, "").await;
    let (broker, inbound) = (MemoryBroker::default(), TableNames::new().prefix("in_"));
    inbound.migrate(&database.db).await.unwrap();
    let router = Router::builder().on("wakeups.receive", accept).build().unwrap();
    let store = inbound.store(database.db.clone()).with_default_pools().await;
    let consumer = Running::consume(Consumer::new(broker.subscribe("shop", "orders"), store, router));
    for received in 1..=20 {
        let event = "orders.order-placed.v1";
        let mut message =
            Outgoing::new("orders", event.parse().unwrap(), r#"{"order_id":1,"total_cents":2}"#);
        message.attributes = [("type", event.to_owned())].into();
        broker.publish(message).await.unwrap();
        until("it is received", async || database.count("in_outbox").await == received).await;
        wake_relays();
    }
    sleeper.save().await;
    sleeper.until_dispatched(1).await;
    consumer.stop().await;
    sleeper.relay.shutdown().await.unwrap();
}

async fn rolled_back_events_do_not_silence_the_relay(database: &TestDatabase) {
    let sleeper = Sleeper::start(database, "").await;
    while sleeper.claims.load(SeqCst) < 40 {
        let (before, tx) = (sleeper.claims.load(SeqCst), database.db.begin().await.unwrap());
        outbox_seaorm::append(&tx, PLACED).await.unwrap();
        tx.rollback().await.unwrap();
        until("the relay was woken", async || sleeper.claims.load(SeqCst) > before).await;
    }
    sleeper.save().await;
    sleeper.until_dispatched(1).await;
    sleeper.relay.shutdown().await.unwrap();
}

async fn a_commit_wakes_no_relay_of_other_tables_or_for_later_events(database: &TestDatabase) {
    let (busy, quiet) = (Sleeper::start(database, "busy_").await, Sleeper::start(database, "quiet_").await);
    let outbox = quiet.tables().outbox();
    for saved in 1..=5 {
        let tomorrow = Scheduled::after(Duration::from_hours(24), PLACED);
        OutboxTransaction::run(&database.db, async |tx| outbox.append(tx, tomorrow).await).await.unwrap();
        busy.save().await;
        busy.until_dispatched(saved).await;
    }
    for sleeper in [&busy, &quiet] {
        sleeper.relay.shutdown().await.unwrap();
    }
    assert_eq!(quiet.claims.load(SeqCst), 2);
}

async fn a_forwarded_wake_up_names_its_outbox(database: &TestDatabase) {
    let db = &database.db;
    let (named, other) = (Sleeper::start(database, "").await, Sleeper::start(database, "other_").await);
    let mut listener = PgListener::connect_with(db.get_postgres_connection_pool()).await.unwrap();
    listener.listen("outbox").await.unwrap();
    let forwarding = tokio::spawn(notify::forward_wakeups(db.clone()));
    // Wake-ups are lost until the task has subscribed to commits, so repeat them.
    let mut saved = 0;
    let payload = loop {
        named.save().await;
        saved += 1;
        if let Ok(received) = tokio::time::timeout(Duration::from_millis(200), listener.recv()).await {
            break received.unwrap().payload().to_owned();
        }
    };
    forwarding.abort();
    named.until_dispatched(saved).await;
    let receiving = tokio::spawn(notify::receive_wakeups(db.clone()));
    until("the new connection has woken all relays", async || other.claims.load(SeqCst) == 3).await;
    for received in 1..=20 {
        append_elsewhere(db, &[placed(1)]).await;
        db.execute_unprepared(&format!("SELECT pg_notify('outbox', '{payload}')")).await.unwrap();
        named.until_dispatched(saved + received).await;
    }
    receiving.abort();
    for sleeper in [&named, &other] {
        sleeper.relay.shutdown().await.unwrap();
    }
    assert_eq!(other.claims.load(SeqCst), 3);
}
