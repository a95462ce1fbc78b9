//! Backups, and what an inconsistent one leaves behind.

use crate::{
    harness::{Mongo, connect, own_server, save},
    ledger,
    tools::url,
};
use outbox_conformance::{
    events::{OrderPlaced, placed, placed_many},
    subject::Subject,
};
use outbox_mongodb::{OutboxStore, Relay, Router, prelude::*, testing::TestRelay};
use outbox_tests::command::{finish, outbox_on_mongodb};
use std::{cell::Cell, path::Path};

/// Runs the first or the second command of the manual.
async fn run_manual(line: usize, url: &str, archive: &Path) {
    let commands = include_str!("../../docs/backup.md").split_once("# MongoDB\n").unwrap().1;
    let command = commands.lines().nth(line).unwrap();
    let command = command.replace("mongodb://host/", "\"$URL\"").replace("outbox.backup", "\"$ARCHIVE\"");
    run_with_tools(&command, url, archive).await;
}

async fn run_with_tools(command: &str, url: &str, archive: &Path) {
    let mut bash = tokio::process::Command::new("bash");
    bash.args(["-c", &format!(". ./mongodb.sh && use_mongodb_backup_tools && {command}")])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/servers"))
        .env("URL", url)
        .env("ARCHIVE", archive);
    finish(bash).await.success();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_of_the_manual_restore_each_effect_of_a_running_service_once() {
    let [source, target] = [""; 2].map(own_server);
    let mongo = Mongo::at(&source.url).await;
    let archive = std::env::temp_dir().join(format!("{}.backup", mongo.db.name()));
    // Installs the tools before the saves begin.
    run_with_tools("mongodump --version", &source.url, &archive).await;
    let router = || Router::builder().on("books.book", ledger::book);
    let relay = mongo.relay(router());
    ledger::count(&mongo.store, "ann").await.unwrap();
    mongo.until_drained().await;
    let is_dumped = Cell::new(false);
    let dump = async {
        run_manual(0, &source.url, &archive).await;
        is_dumped.set(true);
    };
    let saves = async |account| {
        while !is_dumped.get() {
            ledger::count(&mongo.store, account).await.unwrap();
        }
    };
    tokio::join!(dump, saves("ann"), saves("bob"), saves("eve"));
    relay.stop().await;

    let restored = Mongo::on(connect(&target.url).await.database(mongo.db.name()));
    run_manual(1, &target.url, &archive).await;
    std::fs::remove_file(archive).unwrap();
    ledger::count(&restored.store, "ann").await.unwrap();
    assert!(restored.store.is_migrated().await.unwrap());
    let router = router().state(restored.store.clone()).build().unwrap();
    TestRelay::new(restored.store.clone(), router).drain().await.assert_all_dispatched();
    assert_eq!(restored.check_books().await, restored.rows().await.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_that_is_behind_is_reported_and_a_migration_repairs_it() {
    let mongo = Mongo::new().await;
    mongo.append(&placed_many(3)).await;
    let down = async |_: OrderPlaced| Err::<(), _>(HandlerError::transient("down"));
    let router = Router::builder().on("mail.send", down).independent("mail.send").build().unwrap();
    let relay = Relay::new(mongo.store.clone(), router);
    relay.pass().await.unwrap();
    let control = mongo.collection("outbox_control");
    for (counter, collection) in [("last_event", "outbox"), ("last_delivery", "outbox_deliveries")] {
        control.update_one(doc! { "_id": "format" }, doc! { "$set": { counter: 1_i64 } }).await.unwrap();
        let problem = format!("the id counter of {collection} is 1, behind its highest id 3");
        outbox_on_mongodb(&url(&mongo), &["doctor"])
            .await
            .failed(1, &format!("error[sequence-behind]: {problem}"));
        let refusal = relay.pass().await.unwrap_err().to_string();
        assert!(refusal.contains(&problem) && refusal.contains("migrate up"), "{refusal}");
        outbox_on_mongodb(&url(&mongo), &["migrate", "up"]).await.success();
        mongo.store.check_setup().await.unwrap();
    }
    control.drop().await.unwrap();
    mongo.store.migrate().await.unwrap();
    mongo.collection("outbox").delete_one(doc! { "_id": 1 }).await.unwrap();
    let event = placed(4);
    save(&mongo.store, std::slice::from_ref(&event)).await.unwrap();
    assert_eq!(mongo.store.find(event.message_id).await.unwrap().unwrap().id.0, 4);
    mongo.drop().await;
}
