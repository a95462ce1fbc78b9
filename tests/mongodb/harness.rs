//! Databases and servers.

use futures_util::TryStreamExt;
use outbox_conformance::{subject::Subject, wait::until};
use outbox_core::{
    Envelope, OutboxRow, RelayConfig, RowId,
    spi::FailedAttempt,
    testing::{HistoryEntry, Inspect},
};
use outbox_mongodb::{
    MongoStore, Relay, RouterBuilder, SaveError,
    mongodb::{
        Client, Collection, Database,
        bson::{Document, doc, oid::ObjectId},
        event::{EventHandler, command::CommandEvent},
        options::{ClientOptions, CollectionOptions, ReadConcern, WriteConcern},
    },
};
use outbox_tests::{
    own_server::OwnServer,
    running::{Running, fast},
};
use std::sync::{Arc, Mutex};

pub(crate) fn shared_url() -> String {
    std::env::var("OUTBOX_TEST_MONGODB_URL")
        .expect("OUTBOX_TEST_MONGODB_URL names a server; scripts/test.sh sets it")
}

/// The host and port of a URL without a login.
pub(crate) fn address(url: &str) -> &str {
    url.split('/').nth(2).unwrap()
}

/// Connects, and makes a new member the primary of its own replica set.
pub(crate) async fn connect(url: &str) -> Client {
    let admin = Client::with_uri_str(url).await.unwrap().database("admin");
    until("the replica set has a primary", async || {
        let hello = admin.run_command(doc! { "hello": 1 }).await.unwrap();
        if !hello.contains_key("setName") {
            // Another test can be faster.
            drop(admin.run_command(doc! { "replSetInitiate": {} }).await);
        }
        hello.get_bool("isWritablePrimary").unwrap()
    })
    .await;
    // The first client has seen a server without transactions.
    Client::with_uri_str(url).await.unwrap()
}

/// A server for one test, with further arguments.
pub(crate) fn own_server(arguments: &str) -> OwnServer {
    OwnServer::start_with("mongodb", vec![("OWN_SETTINGS", arguments.to_owned())])
}

/// The requests of a client, and their replies.
pub(crate) struct Traffic(Arc<Mutex<Vec<CommandEvent>>>);

impl Traffic {
    /// Also returns the options for that client.
    pub(crate) async fn record(url: &str) -> (Self, ClientOptions) {
        let traffic = Self(Arc::default());
        let events = traffic.0.clone();
        let mut options = ClientOptions::parse(url).await.unwrap();
        options.command_event_handler =
            Some(EventHandler::callback(move |event| events.lock().unwrap().push(event)));
        (traffic, options)
    }

    pub(crate) fn events(&self) -> Vec<CommandEvent> {
        self.0.lock().unwrap().clone()
    }

    pub(crate) fn sent(&self, name: &str) -> Vec<Document> {
        let command = |event: &CommandEvent| match event {
            CommandEvent::Started(started) if started.command_name == name => Some(started.command.clone()),
            _ => None,
        };
        self.0.lock().unwrap().iter().filter_map(command).collect()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().unwrap().clear();
    }
}

/// A database with the collections of an outbox.
pub(crate) struct Mongo {
    pub(crate) db: Database,
    pub(crate) store: MongoStore,
}

impl Mongo {
    pub(crate) async fn new() -> Self {
        Self::at(&shared_url()).await
    }

    pub(crate) async fn at(url: &str) -> Self {
        let mongo = Self::on(connect(url).await.database(&format!("outbox_{}", ObjectId::new())));
        mongo.store.migrate().await.unwrap();
        if mongo.admin(doc! { "hello": 1 }).await.contains_key("msg") {
            for name in ["accounts", "books", "orders"] {
                mongo.shard(name, doc! { "_id": "hashed" }).await;
            }
        }
        mongo
    }

    pub(crate) async fn shard(&self, name: &str, key: Document) {
        self.admin(doc! { "shardCollection": self.namespace(name), "key": key }).await;
    }

    pub(crate) fn namespace(&self, name: &str) -> String {
        format!("{}.{name}", self.db.name())
    }

    pub(crate) fn on(db: Database) -> Self {
        Self { store: MongoStore::new(db.clone()), db }
    }

    /// Creating the collections takes longer than most tests.
    pub(crate) async fn emptied(self) -> Self {
        for name in self.db.list_collection_names().await.unwrap() {
            self.collection(&name).delete_many(doc! {}).await.unwrap();
        }
        let mongo = Self::on(self.db);
        mongo.store.migrate().await.unwrap();
        mongo
    }

    pub(crate) async fn drop(self) {
        self.db.drop().await.unwrap();
    }

    /// It reads what a majority has, like the store. Otherwise a test could see a change before the store does.
    pub(crate) fn collection(&self, name: &str) -> Collection<Document> {
        let options = CollectionOptions::builder()
            .read_concern(ReadConcern::majority())
            .write_concern(WriteConcern::majority());
        self.db.collection_with_options(name, options.build())
    }

    pub(crate) async fn count(&self, name: &str, filter: Document) -> u64 {
        self.collection(name).count_documents(filter).await.unwrap()
    }

    pub(crate) async fn all(&self, name: &str, order: Document) -> Vec<Document> {
        self.collection(name).find(doc! {}).sort(order).await.unwrap().try_collect().await.unwrap()
    }

    pub(crate) async fn admin(&self, command: Document) -> Document {
        self.db.client().database("admin").run_command(command).await.unwrap()
    }

    pub(crate) fn relay(&self, router: RouterBuilder) -> Running {
        self.relay_with(router, fast())
    }

    pub(crate) fn relay_with(&self, router: RouterBuilder, config: RelayConfig) -> Running {
        let store = MongoStore::new(self.db.clone());
        Running::start(Relay::new(store.clone(), router.state(store).build().unwrap()).with_config(config))
    }

    pub(crate) async fn until_drained(&self) {
        let live = || doc! { "finished_at": { "$exists": false } };
        let is_drained =
            async || self.count("outbox", live()).await + self.count("outbox_deliveries", live()).await == 0;
        until("all rows are finished", is_drained).await;
    }

    /// Checks that the books of `ledger` have each number of each account once, in order. Returns how many there are.
    pub(crate) async fn check_books(&self) -> usize {
        let expected = |account: &Document| {
            doc! { "_id": account.get("_id"), "numbers": (1..=account.get_i32("number").unwrap()).collect::<Vec<_>>() }
        };
        let books = self.all("books", doc! { "_id": 1 }).await;
        assert_eq!(
            books,
            self.all("accounts", doc! { "_id": 1 }).await.iter().map(expected).collect::<Vec<_>>()
        );
        books.iter().map(|book| book.get_array("numbers").unwrap().len()).sum()
    }
}

pub(crate) async fn save(store: &MongoStore, envelopes: &[Envelope]) -> Result<(), SaveError> {
    store
        .transaction(async |tx| {
            envelopes.iter().try_for_each(|event| tx.append_envelope(event.clone()).map(drop))
        })
        .await
}

impl Subject for Mongo {
    type Store = MongoStore;

    fn store(&self) -> &MongoStore {
        &self.store
    }

    async fn append(&self, envelopes: &[Envelope]) -> Vec<RowId> {
        save(&self.store, envelopes).await.unwrap();
        let rows = self
            .collection("outbox")
            .find(doc! {})
            .projection(doc! { "_id": 1 })
            .sort(doc! { "_id": 1 })
            .await;
        let rows: Vec<_> = rows.unwrap().try_collect().await.unwrap();
        rows[rows.len() - envelopes.len()..].iter().map(|row| RowId(row.get_i64("_id").unwrap())).collect()
    }

    async fn history(&self) -> Vec<HistoryEntry> {
        let entry = |stored: &Document| {
            let text = |field| stored.get_str(field).ok().map(str::to_owned);
            let time = |field| {
                chrono::DateTime::from_timestamp_millis(
                    stored.get_datetime(field).unwrap().timestamp_millis(),
                )
                .unwrap()
            };
            let failed = FailedAttempt {
                handler: text("handler"),
                class: text("class").unwrap().parse().unwrap(),
                error: text("error").unwrap(),
            };
            let (row, attempt) = (
                RowId(stored.get_i64("row").unwrap()),
                stored.get_i64("attempt").unwrap().try_into().unwrap(),
            );
            let mut entry =
                HistoryEntry::new(row, attempt, text("relay").unwrap(), failed, time("first_failed_at"));
            (entry.times, entry.failed_at[1]) =
                (stored.get_i32("times").unwrap().cast_unsigned(), time("failed_at"));
            entry
        };
        self.all("outbox_attempts", doc! { "place": 1 }).await.iter().map(entry).collect()
    }

    async fn ids_of_key(&self, key: &str) -> Vec<RowId> {
        let rows = self.rows().await.into_iter();
        rows.filter(|row| row.envelope.ordering_key.as_deref() == Some(key)).map(|row| row.id).collect()
    }

    async fn rows(&self) -> Vec<OutboxRow> {
        self.store.all_rows().await.unwrap()
    }
}
