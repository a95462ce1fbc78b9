//! The service: each change of an account is an ordered event of 1 kB, and a handler with `Tx` writes a row for it.

use axum::{
    extract::{self, Path},
    http::StatusCode,
    routing,
};
use outbox_seaorm::{
    HandlerPool, Outbox, OutboxTransaction, RelayHandle, Router, SeaOrmStore, StartOptions, State, prelude::*,
};
use sea_orm::{
    ActiveValue::Unchanged, ConnectionTrait, Database, DatabaseConnection, EntityTrait, Set, Statement,
};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{net::TcpListener, sync::Notify, task::JoinHandle};

pub(crate) const ACCOUNTS: i32 = 1_000;
/// The size of each backlog.
pub(crate) const EVENTS: i32 = 12 * ACCOUNTS;

mod account {
    #![allow(unreachable_pub)] // SeaORM's macros need public types.
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "accounts")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub changed_at: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}

    impl outbox_seaorm::OutboxEntity for Entity {
        const NAME: &str = "account";
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.account-changed", version = 1, ordering = key(account))]
struct AccountChanged {
    account: i32,
    text: String,
}

fn changed(account: i32) -> AccountChanged {
    AccountChanged { account, text: "x".repeat(1_000) }
}

#[derive(Debug, Default)]
pub(crate) struct Handler {
    is_down: AtomicBool,
    succeeded: Notify,
}

impl Handler {
    pub(crate) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, SeqCst);
    }

    pub(crate) async fn next_success(&self) {
        self.succeeded.notified().await;
    }
}

#[handler(id = "bench.book")]
async fn book(
    event: AccountChanged,
    tx: &Tx,
    State(handler): State<Arc<Handler>>,
) -> Result<(), HandlerError> {
    if handler.is_down.load(SeqCst) {
        return Err(HandlerError::transient("the ledger is down"));
    }
    let tx = tx.begin().await?;
    let mut insert = sea_orm::sea_query::Query::insert();
    insert.into_table("bookings").columns(["account"]).values_panic([event.account.into()]);
    tx.execute(&insert).await?;
    handler.succeeded.notify_waiters();
    Ok(())
}

async fn read(extract::State(db): extract::State<DatabaseConnection>, Path(id): Path<i32>) -> StatusCode {
    account::Entity::find_by_id(id).one(&db).await.expect("a read").expect("an account");
    StatusCode::NO_CONTENT
}

async fn change(extract::State(db): extract::State<DatabaseConnection>, Path(id): Path<i32>) -> StatusCode {
    let now = sea_orm::prelude::ChronoUtc::now().timestamp_micros();
    let account = account::ActiveModel { id: Unchanged(id), changed_at: Set(now) };
    account.raising(changed(id)).update(&db).await.expect("a save");
    StatusCode::NO_CONTENT
}

/// How the relay is started.
pub(crate) enum Relay {
    Start,
    /// The long form, with a second pool for the relay and its handlers.
    OnSecondPool,
}

pub(crate) struct Service {
    pub(crate) address: SocketAddr,
    pub(crate) handler: Arc<Handler>,
    url: String,
    db: DatabaseConnection,
    relay: RelayHandle,
    server: JoinHandle<std::io::Result<()>>,
}

impl Service {
    pub(crate) async fn start(url: &str, relay: Relay) -> Self {
        let db = Database::connect(url).await.expect("a database");
        create_tables(&db).await;
        let handler = Arc::new(Handler::default());
        let options = StartOptions::new().router(|router| router.state(handler.clone()));
        let relay = match relay {
            Relay::Start => options.start(&db).await.expect("a relay"),
            Relay::OnSecondPool => {
                let second = Database::connect(url).await.expect("a database");
                outbox_seaorm::migrate(&second).await.expect("tables");
                let router = Router::builder().state(handler.clone()).state(HandlerPool::new(second.clone()));
                let router = router.discover().build().expect("a router");
                outbox_seaorm::Relay::new(SeaOrmStore::new(second), router).spawn().await.expect("a relay")
            }
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let routes = axum::Router::new().route("/accounts/{id}", routing::get(read).post(change));
        let server = tokio::spawn(axum::serve(listener, routes.with_state(db.clone())).into_future());
        Self { address, handler, url: url.to_owned(), db, relay, server }
    }

    /// Stores a backlog, as an import does.
    pub(crate) async fn store_events(&self) {
        let mut batches = Vec::new();
        for _ in 0..EVENTS / ACCOUNTS {
            let envelope = |account| outbox_seaorm::Envelope::new(&changed(account)).expect("an envelope");
            batches.push((0..ACCOUNTS).map(envelope).collect::<Vec<_>>());
        }
        for batch in batches {
            let store = async |tx: &OutboxTransaction| Outbox::new().append_envelopes(tx, &batch).await;
            OutboxTransaction::run(&self.db, store).await.expect("a save");
        }
    }

    pub(crate) async fn has_backlog(&self) -> bool {
        let sql = "SELECT id FROM outbox WHERE finished_at IS NULL ORDER BY event_type, event_version, ordered LIMIT 1";
        let statement = Statement::from_string(self.db.get_database_backend(), sql);
        self.db.query_one_raw(statement).await.expect("a read").is_some()
    }

    pub(crate) async fn drained(&self) {
        while self.has_backlog().await {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    pub(crate) async fn stop_relay(&self) {
        self.relay.shutdown().await.expect("a graceful stop");
    }

    /// Returns the URL of its database.
    pub(crate) async fn stop(self) -> String {
        self.stop_relay().await;
        self.server.abort();
        self.db.close().await.expect("a close");
        self.url
    }
}

async fn create_tables(db: &DatabaseConnection) {
    for table in
        ["accounts (id INT PRIMARY KEY, changed_at BIGINT NOT NULL)", "bookings (account INT NOT NULL)"]
    {
        db.execute_unprepared(&format!("CREATE TABLE IF NOT EXISTS {table}")).await.expect("a table");
    }
    if account::Entity::find().one(db).await.expect("a read").is_none() {
        let accounts = (0..ACCOUNTS).map(|id| account::ActiveModel { id: Set(id), changed_at: Set(0) });
        account::Entity::insert_many(accounts).exec(db).await.expect("accounts");
    }
}
