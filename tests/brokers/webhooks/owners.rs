//! An endpoint's id can pass to another tenant, who must not get the requests of the first.

use super::{SECRET, Server, status, stored};
use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, HandlerError, MessageId, Relay, Router, Status, consume::InboundStore, publish::Outgoing,
    testing::TestRelay,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::TestDatabase,
    for_each_database,
    receiving::numbered,
    running::{Running, fast},
    subject::append,
    wait::until,
};
use outbox_webhooks::{Endpoint, Endpoints, Requests, Webhooks};
use std::sync::{Arc, Mutex};

for_each_database!(a_replay_and_a_resend_reach_only_the_tenant_of_the_event);

/// One endpoint, with the id 7.
#[derive(Clone)]
struct Customers {
    server: Arc<Server>,
    owner: Arc<Mutex<&'static str>>,
    /// The arguments of `of_event`.
    events: Arc<Mutex<Vec<Outgoing>>>,
}

impl Customers {
    /// The first request of `acme` gets this status, and all others 200.
    async fn new(first: u16) -> Self {
        let answer =
            move |name: &str, earlier| status(if (name, earlier) == ("acme", 0) { first } else { 200 });
        let server = Arc::new(Server::start(answer).await);
        Self { server, owner: Arc::new(Mutex::new("acme")), events: Arc::default() }
    }

    fn set_owner(&self, tenant: &'static str) {
        *self.owner.lock().unwrap() = tenant;
    }

    fn router(&self, store: &(impl InboundStore + Clone)) -> Router {
        let webhooks = Webhooks::new(store.clone(), self.clone()).events("orders.*");
        let router =
            webhooks.allow(|address| address.is_loopback()).add_to(Router::builder().discover_only([]));
        router.unwrap().build().unwrap()
    }
}

impl Endpoints for Customers {
    async fn of_event(&self, event: &Outgoing) -> Result<Vec<String>, HandlerError> {
        self.events.lock().unwrap().push(event.clone());
        let is_owner = event.headers["tenant"] == *self.owner.lock().unwrap();
        Ok(Vec::from_iter(is_owner.then(|| "7".to_owned())))
    }

    async fn find(&self, _: &str) -> Result<Option<Endpoint>, HandlerError> {
        Ok(Some(Endpoint::new(&self.server.url(&self.owner.lock().unwrap()), SECRET)?))
    }

    async fn gone(&self, _: &str) -> Result<(), HandlerError> {
        Ok(())
    }
}

fn of_acme() -> Envelope {
    numbered(1).with_header("tenant", "acme").with_aggregate_version(Some(3))
}

async fn a_replay_and_a_resend_reach_only_the_tenant_of_the_event(database: &TestDatabase) {
    let (customers, store) = (Customers::new(410).await, SeaOrmStore::new(database.db.clone()));
    let running = Running::start(Relay::new(store.clone(), customers.router(&store)).with_config(fast()));
    let requests = Requests::to(&store, "7");
    let has = async |rows: &str| until(rows, async || database.count(rows).await == 1).await;
    append(&database.db, &[of_acme()]).await;
    has("outbox WHERE status = 'dead'").await;

    customers.set_owner("globex");
    assert_eq!(requests.replay("ann", None).await.unwrap(), 1);
    has("outbox WHERE replay = 1 AND finished_at IS NOT NULL").await;
    assert!(customers.server.of("globex").is_empty());
    has("outbox WHERE status = 'dead' AND last_error LIKE '%no longer returns%'").await;

    customers.set_owner("acme");
    assert_eq!(requests.replay("ann", None).await.unwrap(), 1);
    has("outbox WHERE replay = 2 AND status = 'dispatched'").await;

    customers.set_owner("globex");
    assert_eq!(requests.send_again(DateTime::UNIX_EPOCH, "ann", None).await.unwrap().events, 1);
    has("outbox_deliveries WHERE status = 'dead'").await;
    running.stop().await;
    assert_eq!((customers.server.of("acme").len(), customers.server.of("globex").len()), (2, 0));

    let events = customers.events.lock().unwrap();
    let parts = |event: &Outgoing| {
        let Outgoing { destination, key, message_id, event, attributes, headers, payload, .. } = event;
        format!("{destination} {key:?} {message_id} {event} {attributes:?} {headers:?} {payload:?}")
    };
    assert_eq!(events.iter().map(parts).collect::<Vec<_>>(), vec![parts(&events[0]); events.len()]);
}

#[tokio::test]
async fn a_retry_reaches_only_the_tenant_of_the_event() {
    let (customers, store) = (Customers::new(500).await, stored(&[of_acme()]));
    let mut relay = TestRelay::new(store.clone(), customers.router(&store));
    while customers.server.of("acme").is_empty() {
        relay.pass().await;
    }
    customers.set_owner("globex");
    relay.drain().await.assert_dead(1);
    assert!(customers.server.of("globex").is_empty());
}

#[tokio::test]
async fn a_first_attempt_is_checked_only_after_a_wait() {
    // The second request was stored by a relay whose clock is ahead, so no time has passed.
    for (since, expected) in [(-60, Status::Dead), (3_600, Status::Dispatched)] {
        let customers = Customers::new(200).await;
        customers.set_owner("globex");
        let request = Envelope::stored(MessageId::new(), "outbox.webhook".to_owned(), 1, "{}".to_owned())
            .with_header("tenant", "acme")
            .with_header("webhook-endpoint", "7")
            .with_header("webhook-id", MessageId::new().to_string())
            .with_header("webhook-event", "orders.order-numbered.v1")
            .with_header("webhook-since", (Utc::now().timestamp() + since).to_string());
        let store = stored(&[request]);
        Relay::new(store.clone(), customers.router(&store)).pass().await.unwrap();
        assert_eq!(store.rows()[0].status, expected);
    }
}
