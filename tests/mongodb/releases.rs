//! The current build opens the collections that each release has written, and delivers exactly what is owed.
//!
//! A file of a release has one command of MongoDB in each line, in Extended JSON. They restore its collections, indexes and documents.

#[path = "../upgrades/history.rs"]
mod history;

use crate::harness::{Mongo, connect, shared_url};
use futures_util::TryStreamExt;
use history::{
    LIVE_EVENTS, OWED, OWED_AFTER_REPAIRS, OWED_DELIVERIES, OWED_DELIVERIES_AFTER_REPAIRS, assert_events,
    assert_late_successes, by_key, is_being_added, releases_from, repair_events,
};
use outbox_conformance::wait::{TIMEOUT, until};
use outbox_core::{OutboxOperator, RowId};
use outbox_mongodb::mongodb::bson::{Bson, Document, doc, oid::ObjectId};
use outbox_tests::{command::finish, conformance::repeating, process::program};
use std::{fs, path::PathBuf, process::Stdio};
use tokio::process::{Child, Command};

/// The releases whose data is frozen. Those between the first two wrote the same format.
fn releases() -> impl Iterator<Item = &'static str> {
    std::iter::once("f9ff0da").chain(releases_from("6f212b6"))
}

/// Keeps the type of each 64-bit integer, which a number of JSON would lose.
fn with_marked_longs(value: Bson) -> Bson {
    match value {
        Bson::Int64(number) => doc! { "$numberLong": number.to_string() }.into(),
        Bson::Array(items) => items.into_iter().map(with_marked_longs).collect(),
        Bson::Document(fields) => {
            Bson::Document(fields.into_iter().map(|(name, value)| (name, with_marked_longs(value))).collect())
        }
        other => other,
    }
}

impl Mongo {
    /// It has only the collection `calls`.
    async fn unmigrated() -> Self {
        let mongo = Self::on(connect(&shared_url()).await.database(&format!("outbox_{}", ObjectId::new())));
        mongo.db.create_collection("calls").await.unwrap();
        mongo
    }

    /// Restores the data of a release. While `scripts/release.sh` adds that release, its service first writes the data with a command.
    async fn of(release: &str, command: &str, folder: &str) -> Self {
        let file = PathBuf::from(format!(
            "{}/../upgrades/releases/{release}/{folder}/mongodb.jsonl",
            env!("CARGO_MANIFEST_DIR")
        ));
        if is_being_added(release) {
            let new = Self::unmigrated().await;
            finish(new.service(&format!("../services/{release}/mongodb_service"), command)).await.success();
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, new.dump().await).unwrap();
            new.drop().await;
        }
        let mongo = Self::unmigrated().await;
        for line in fs::read_to_string(file).unwrap().lines() {
            let mut command: Document = serde_json::from_str(line).unwrap();
            command.insert("writeConcern", doc! { "w": "majority" });
            let reply = mongo.db.run_command(command).await.unwrap();
            assert!(!reply.contains_key("writeErrors"), "{reply}");
        }
        assert!(mongo.store.is_migrated().await.unwrap(), "{release}");
        mongo
    }

    async fn dump(&self) -> String {
        let mut names = self.db.list_collection_names().await.unwrap();
        names.sort();
        let mut commands = Vec::new();
        for name in names.iter().filter(|name| *name != "calls") {
            let indexes = self.db.run_cursor_command(doc! { "listIndexes": name }).await.unwrap();
            let indexes: Vec<Document> = indexes.try_collect().await.unwrap();
            commands.push(doc! { "createIndexes": name, "indexes": indexes });
            let documents = self.all(name, doc! { "_id": 1 }).await;
            commands.extend(
                documents.into_iter().map(|document| doc! { "insert": name, "documents": [document] }),
            );
        }
        let line = |command: Document| {
            let line = serde_json::to_string(&with_marked_longs(command.clone().into())).unwrap();
            assert_eq!(serde_json::from_str::<Document>(&line).unwrap(), command, "JSON changes a type");
            line + "\n"
        };
        commands.into_iter().map(line).collect()
    }

    fn service(&self, path: &str, action: &str) -> Command {
        let mut command = Command::new(program(path));
        command.args([action, &shared_url(), self.db.name()]).kill_on_drop(true);
        command
    }

    /// Runs a relay of the current build until [`stop`] closes its input.
    fn serve(&self, action: &str) -> Child {
        self.service("mongodb_service", action).stdin(Stdio::piped()).spawn().unwrap()
    }

    async fn until_live(&self, collection: &str, rows: u8) {
        let live = || doc! { "finished_at": { "$exists": false } };
        until("the due rows are delivered", async || self.count(collection, live()).await <= rows.into())
            .await;
    }

    /// Takes the recorded calls, in their order.
    async fn calls(&self) -> Vec<String> {
        let calls = self.all("calls", doc! { "_id": 1 }).await;
        self.collection("calls").delete_many(doc! {}).await.unwrap();
        calls.iter().map(|call| call.get_str("call").unwrap().to_owned()).collect()
    }

    async fn assert_calls_of_handlers(&self, expected: [(&str, &[&str]); 3], release: &str) {
        let calls = self.calls().await;
        for (handler, expected) in expected {
            let mut labels: Vec<_> =
                calls.iter().filter_map(|call| call.strip_prefix(handler)).map(str::trim).collect();
            labels.sort_by_key(|label| label.split('/').next());
            assert_eq!(labels, expected, "{release}: {handler}");
        }
    }

    /// The ids of the deliveries that match, as operators write them.
    async fn deliveries(&self, filter: Document) -> Vec<RowId> {
        let found = self.collection("outbox_deliveries").distinct("_id", filter).await.unwrap();
        found.iter().map(|id| RowId(-id.as_i64().unwrap())).collect()
    }
}

async fn stop(mut service: Child) {
    // `wait` closes the input.
    assert!(tokio::time::timeout(TIMEOUT, service.wait()).await.unwrap().unwrap().success());
}

#[tokio::test]
async fn the_committed_data_of_each_release_keeps_its_meaning() {
    for release in releases() {
        let mongo = Mongo::of(release, "history", "data").await;
        assert_events(&mongo.store).await;
        assert_eq!(mongo.count("outbox", doc! { "crashes": 1, "status": "claimed" }).await, 1, "{release}");

        let service = mongo.serve("serve");
        mongo.until_live("outbox", LIVE_EVENTS[0]).await;
        assert_eq!(by_key(mongo.calls().await), OWED, "{release}");
        repair_events(&mongo.store).await;
        mongo.until_live("outbox", LIVE_EVENTS[1]).await;
        stop(service).await;
        assert_eq!(by_key(mongo.calls().await), OWED_AFTER_REPAIRS, "{release}");
        assert_eq!(mongo.count("outbox", doc! { "unresolved": { "$exists": true } }).await, 0, "{release}");
        mongo.drop().await;
    }
}

#[tokio::test]
async fn the_committed_data_of_deliveries_keeps_its_meaning() {
    for release in releases() {
        let mongo = Mongo::of(release, "history-of-deliveries", "data/deliveries").await;
        let store = &mongo.store;
        assert_late_successes(store, release, mongo.deliveries(doc! { "status": "dispatched" }).await).await;
        // Its delay may or may not be over.
        let [failing] = mongo.deliveries(doc! { "status": "pending", "attempts": 1 }).await[..] else {
            panic!("{release}")
        };
        store.retry_now(failing).await.unwrap();

        let service = mongo.serve("serve-deliveries");
        mongo.until_live("outbox", 0).await;
        mongo.until_live("outbox_deliveries", 3).await;
        mongo.assert_calls_of_handlers(OWED_DELIVERIES, release).await;

        let dead = |class: &str| doc! { "unresolved": { "$exists": true }, "error.class": class };
        let [uncertain] = mongo.deliveries(dead("uncertain")).await[..] else { panic!("{release}") };
        store.skip(uncertain, "bob", None).await.unwrap();
        for id in mongo.deliveries(dead("terminal")).await {
            store.replay(id, "ann", None).await.unwrap();
        }
        mongo.until_drained().await;
        store.catch_up(&repeating("shop.pay", chrono::DateTime::UNIX_EPOCH), "ann", None).await.unwrap();
        mongo.until_drained().await;
        stop(service).await;
        mongo.assert_calls_of_handlers(OWED_DELIVERIES_AFTER_REPAIRS, release).await;
        mongo.drop().await;
    }
}
