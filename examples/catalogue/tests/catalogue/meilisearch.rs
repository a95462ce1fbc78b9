use super::recipes::meilisearch::classify;
use catalogue::search::ProductOutdated;
use outbox_seaorm::{Batch, HandlerError, Outbox, OutboxTransaction, StartOptions};
use outbox_tests::{database::TestDatabase, for_each_database, wait::until};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    future::ready,
    sync::{Arc, Mutex},
};

for_each_database! {
    only_the_invalid_document_is_missing_if_it_fails_other_tasks on [sqlite],
}

const INVALID: i32 = 7;

/// The error of a task since version 1.12, which quotes the id.
fn invalid_geo_field() -> Value {
    let message = "Index `products`: Could not find longitude in the document with the id: `\"7\"`. Was expecting a `_geo.lng` field.";
    json!({ "message": message, "code": "invalid_document_geo_field", "type": "invalid_request" })
}

/// A model of Meilisearch 1.12, in which the first task of each single document shares its batch with the invalid one.
#[derive(Default)]
struct Engine {
    sent_alone: BTreeSet<i32>,
    indexed: BTreeSet<i32>,
}

impl Engine {
    fn write(&mut self, ids: &[i32]) -> Result<(), HandlerError> {
        let shares_batch = ids.len() == 1 && self.sent_alone.insert(ids[0]);
        if shares_batch || ids.contains(&INVALID) {
            return Err(classify(ids, Some(200), &invalid_geo_field()));
        }
        self.indexed.extend(ids);
        Ok(())
    }
}

async fn only_the_invalid_document_is_missing_if_it_fails_other_tasks(database: &TestDatabase) {
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    for product_id in 1..=8 {
        let event = ProductOutdated { product_id };
        Outbox::new().append_ordered(&tx, &product_id.to_string(), event).await.unwrap();
    }
    tx.commit().await.unwrap();
    let engine = Arc::new(Mutex::new(Engine::default()));
    let shared = engine.clone();
    let write = move |events: Batch<ProductOutdated>| {
        let ids: Vec<_> = events.into_iter().map(|(event, _)| event.product_id).collect();
        ready(shared.lock().unwrap().write(&ids))
    };
    let options =
        StartOptions::new().router(|router| router.discover_only([]).on_batch("search.write", 100, write));
    let relay = options.start(&database.db).await.unwrap();
    let dead =
        async || usize::try_from(database.count("outbox_deliveries WHERE status = 'dead'").await).unwrap();
    until("each document is indexed or dead", async || {
        dead().await + engine.lock().unwrap().indexed.len() == 8
    })
    .await;
    relay.shutdown().await.unwrap();

    let engine = engine.lock().unwrap();
    assert_eq!(engine.indexed, [1, 2, 3, 4, 5, 6, 8].into());
    assert!(engine.sent_alone.len() > 1, "no valid document has shared the failure");
}

#[test]
fn a_full_disk_is_an_outage_and_only_an_own_document_is_rejected() {
    let error = |code: &str, kind: &str| json!({ "message": "secret", "code": code, "type": kind });
    let message = "The `_vectors` field in the document with the id: `7` is not an array.";
    let vectors = json!({ "message": message, "code": "invalid_vectors_type", "type": "invalid_request" });
    let [rejected, outage, retried] =
        [HandlerError::terminal(""), HandlerError::unavailable(""), HandlerError::transient("")]
            .map(|own| own.class());
    for (id, status, error, class) in [
        (1, Some(200), error("io_error", "system"), outage),
        (1, Some(422), error("no_space_left_on_device", "system"), outage),
        (1, Some(200), error("database_size_limit_reached", "internal"), outage),
        (1, Some(403), error("invalid_api_key", "auth"), outage),
        (1, None, Value::Null, outage),
        (1, Some(413), Value::Null, rejected),
        (1, Some(200), error("invalid_document_id", "invalid_request"), rejected),
        (7, Some(200), invalid_geo_field(), rejected),
        (7, Some(200), vectors.clone(), rejected),
        (77, Some(200), invalid_geo_field(), retried),
        (1, Some(200), vectors, retried),
        (7, Some(200), error("invalid_document_geo_field", "invalid_request"), retried),
        // Version 1.5 returns this if its disk has no space for the request.
        (1, Some(400), error("malformed_payload", "invalid_request"), retried),
        (1, Some(500), error("internal", "internal"), retried),
    ] {
        let classified = classify(&[id], status, &error);
        assert_eq!(classified.class(), class, "{id}: {error}");
        assert!(!classified.to_string().contains("secret"));
    }
}
