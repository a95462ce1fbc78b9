//! Servers, collections and settings that we didn't choose.

use crate::{
    harness::{Mongo, address, connect, own_server, save, shared_url},
    ledger,
};
use outbox_conformance::{events::placed, wait::until};
use outbox_mongodb::{
    MongoStore, OutboxStore, OutboxTools, Relay, Router, StoreErrorKind,
    doctor::DoctorOptions,
    mongodb::{
        Client,
        bson::{Bson, Document, doc, oid::ObjectId},
        event::{EventHandler, command::CommandEvent},
        options::{ClientOptions, ReadConcern, ReadPreference, WriteConcern},
    },
};
use outbox_tests::{command::outbox_on_mongodb, own_server::OwnServer};
use std::sync::{Arc, Mutex};

/// A migration, a relay and a save are refused with the remedy, and the doctor names it.
async fn assert_refused(store: &MongoStore, remedy: &str, migrates: bool) {
    let mut errors = vec![
        Relay::new(store.clone(), Router::builder().build().unwrap()).pass().await.unwrap_err().to_string(),
        save(store, &[placed(1)]).await.unwrap_err().to_string(),
        store.examine(&DoctorOptions::default()).await.unwrap().findings[0].fix.clone(),
    ];
    if !migrates {
        errors.push(store.migrate().await.unwrap_err().to_string());
    }
    assert!(errors.iter().all(|error| error.contains(remedy)), "{errors:#?}");
}

async fn store_at(url: &str) -> MongoStore {
    MongoStore::new(Client::with_uri_str(url).await.unwrap().database("shop"))
}

#[tokio::test]
async fn a_standalone_server_is_refused() {
    let server = OwnServer::start_with("mongodb", vec![("OWN_STANDALONE", "1".to_owned())]);
    assert_refused(&store_at(&server.url).await, "--replSet", false).await;
}

/// A save waits for a primary instead, because a member that is starting answers in the same way.
#[tokio::test]
async fn a_server_whose_replica_set_was_not_initiated_is_refused() {
    let server = OwnServer::start_with("mongodb", Vec::new());
    let store = store_at(&server.url).await;
    for error in
        [store.check().await.unwrap_err().to_string(), store.migrate().await.unwrap_err().to_string()]
    {
        assert!(error.contains("isn't a member of a replica set yet; run `rs.initiate()`"), "{error}");
    }
}

#[tokio::test]
async fn missing_collections_a_missing_index_and_an_unknown_format_are_refused() {
    let mongo = Mongo::new().await;
    let other = MongoStore::with_prefix(mongo.db.clone(), "other_");
    assert_refused(&other, "migrate up", true).await;
    let migrations = tokio::join!(other.migrate(), other.migrate());
    assert!(migrations.0.is_ok() && migrations.1.is_ok(), "{migrations:?}");
    mongo.collection("other_outbox").drop_index("message").await.unwrap();
    assert!(other.check().await.unwrap_err().to_string().contains("`message` of other_outbox is missing"));
    other.migrate().await.unwrap();
    other.check().await.unwrap();
    mongo
        .collection("outbox_control")
        .update_one(doc! { "_id": "format" }, doc! { "$set": { "format": 2 } })
        .await
        .unwrap();
    assert_refused(&mongo.store, "upgrade this program", false).await;
    assert_eq!(mongo.count("outbox", doc! {}).await, 0);
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_needs_a_majority_whatever_the_client_says() {
    let (mongo, sent) = (Mongo::new().await, Arc::<Mutex<Vec<Document>>>::default());
    let (mut options, heard) = (ClientOptions::parse(shared_url()).await.unwrap(), sent.clone());
    (options.write_concern, options.read_concern) =
        (Some(WriteConcern::nodes(1)), Some(ReadConcern::available()));
    options.selection_criteria = Some(ReadPreference::Secondary { options: None }.into());
    options.command_event_handler = Some(EventHandler::callback(move |event| {
        if let CommandEvent::Started(started) = event {
            heard.lock().unwrap().push(started.command);
        }
    }));
    let careless = Mongo::on(Client::with_options(options).unwrap().database(mongo.db.name()));
    let relay = careless.relay(Router::builder().on("books.book", ledger::book));
    ledger::count(&careless.store, "ann").await.unwrap();
    mongo.until_drained().await;
    relay.stop().await;
    let sent = sent.lock().unwrap().clone();
    let setting = |command: &Document, outer, inner| {
        command.get_document(outer).ok()?.get(inner).and_then(Bson::as_str).map(str::to_owned)
    };
    let alone = |name: &'static str| {
        sent.iter().filter(move |command| {
            command.contains_key(name)
                && !command.contains_key("autocommit")
                && !command.contains_key("findAndModify")
        })
    };
    let writes: Vec<_> = alone("update")
        .chain(alone("delete"))
        .chain(sent.iter().filter(|command| command.contains_key("commitTransaction")))
        .collect();
    assert!(
        writes.len() > 4
            && writes.iter().all(|write| setting(write, "writeConcern", "w").as_deref() == Some("majority")),
        "{writes:#?}"
    );
    assert!(
        alone("aggregate").all(|read| setting(read, "readConcern", "level").as_deref() == Some("majority"))
    );
    assert!(
        sent.iter()
            .all(|command| setting(command, "$readPreference", "mode").as_deref() != Some("secondary"))
    );
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_role_read_write_is_enough_and_no_error_shows_a_password() {
    let server = own_server("--auth --keyFile {key}");
    let url = |login: &str| {
        format!("mongodb://{login}@{}/shop?directConnection=true&authSource=admin", address(&server.url))
    };
    let user = |name, role| doc! { "createUser": name, "pwd": "TopSecret", "roles": [role] };
    let first = connect(&server.url).await.database("admin");
    until("the first user exists", async || {
        first.run_command(user("root", doc! { "role": "root", "db": "admin" })).await.is_ok()
    })
    .await;
    let root = Mongo::on(Client::with_uri_str(url("root:TopSecret")).await.unwrap().database("shop"));
    root.admin(user("shop", doc! { "role": "readWrite", "db": "shop" })).await;
    root.admin(user("viewer", doc! { "role": "read", "db": "shop" })).await;
    let mongo = Mongo::on(Client::with_uri_str(url("shop:TopSecret")).await.unwrap().database("shop"));
    mongo.store.migrate().await.unwrap();
    let relay = mongo.relay(Router::builder().on("books.book", ledger::book));
    ledger::count(&mongo.store, "ann").await.unwrap();
    mongo.until_drained().await;
    relay.stop().await;
    let diagnosis =
        store_at(&url("viewer:TopSecret")).await.examine(&DoctorOptions::default()).await.unwrap();
    assert_eq!(diagnosis.findings, []);
    assert_eq!(
        diagnosis.skipped.iter().map(|check| check.what).collect::<Vec<_>>(),
        ["long transactions of other logins"]
    );
    assert!(!diagnosis.checked.contains(&"long transactions"));
    assert_eq!(root.store.examine(&DoctorOptions::default()).await.unwrap().skipped, []);
    let without_source = url("shop:TopSecret").replace("&authSource=admin", "");
    outbox_on_mongodb(&without_source.replace("/shop?", "/?"), &["status"])
        .await
        .failed(2, "authSource=admin");
    outbox_on_mongodb(&without_source, &["status"]).await.failed(3, "add `authSource=admin`");
    outbox_on_mongodb(&url("shop:TopSecret"), &["status"]).await.success();
    let wrong = store_at(&url("shop:WrongSecret")).await;
    let error = wrong.check().await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Denied);
    assert!(!format!("{error} {error:?} {wrong:?}").contains("Secret"));
    for login in [
        "shop:WrongSecret",
        "shop:Top/Secret",
        "shop:Top@Secret",
        "shop:Top%Secret",
        "shop:Top:Secret",
        "shop:Top?Secret",
    ] {
        let refused =
            outbox_on_mongodb(&url(login), &["status"]).await.failed(3, "cannot connect to mongodb://");
        assert!(!refused.err.contains("Secret") && !refused.err.contains("Top"), "{refused:?}");
    }
}

#[tokio::test]
async fn a_collection_of_the_application_is_not_taken_over() {
    let mongo = Mongo::on(connect(&shared_url()).await.database(&format!("outbox_{}", ObjectId::new())));
    for (name, is_empty) in
        [("outbox", true), ("outbox", false), ("outbox_inbox", false), ("outbox_control", false)]
    {
        let own = mongo.collection(name);
        own.insert_one(doc! { "mail": 1 }).await.unwrap();
        if is_empty {
            own.delete_many(doc! {}).await.unwrap();
        }
        assert_refused(&mongo.store, "with_prefix", false).await;
        assert_eq!(mongo.db.list_collection_names().await.unwrap(), [name]);
        assert_eq!(own.list_index_names().await.unwrap(), ["_id_"]);
        own.drop().await.unwrap();
    }
    // An interrupted migration has left these.
    for name in ["outbox_control", "outbox_keys"] {
        mongo.db.create_collection(name).await.unwrap();
    }
    mongo.store.migrate().await.unwrap();
    mongo.drop().await;
}
