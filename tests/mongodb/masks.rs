//! The values that MongoDB quotes are removed from the errors of handlers.

use crate::harness::Mongo;
use outbox_conformance::{
    events::{OrderPlaced, placed},
    subject::Subject,
    wait::until,
};
use outbox_mongodb::{
    Router,
    mongodb::{Collection, bson::Document, error::Error},
    prelude::*,
};

const VALUE: &str = "hunter";

/// What must remain of each error of [`fail`].
const KINDS: [&str; 12] = [
    "index: email_1",
    "index: email_1",
    "failed validation",
    "Cannot apply $inc",
    "non-numeric argument",
    "Cannot create field",
    "must be an array",
    "immutable",
    "Failed to parse number",
    "Error parsing date string",
    "Failed to parse objectId",
    "expected",
];

async fn fail(users: Collection<Document>, case: i32) -> Result<(), Error> {
    let update = async |change| users.update_one(doc! {}, change).await.map(drop);
    let convert =
        async |to: &str| users.aggregate([doc! { "$project": { "x": { to: "$email" } } }]).await.map(drop);
    match case {
        0 => users.insert_one(doc! { "email": VALUE }).await.map(drop),
        1 => users.insert_many([doc! { "email": VALUE }]).await.map(drop),
        2 => users.insert_one(doc! { "age": VALUE }).await.map(drop),
        3 => update(doc! { "$inc": { "email": 1 } }).await,
        4 => update(doc! { "$inc": { "age": VALUE } }).await,
        5 => update(doc! { "$set": { "email.x": 1 } }).await,
        6 => update(doc! { "$push": { "email": 1 } }).await,
        7 => users.replace_one(doc! {}, doc! { "_id": "hunter2" }).await.map(drop),
        8 => convert("$toInt").await,
        9 => convert("$toDate").await,
        10 => convert("$toObjectId").await,
        _ => {
            #[derive(serde::Deserialize)]
            struct User {
                #[serde(rename = "email")]
                _email: u8,
            }
            users.clone_with_type::<User>().find_one(doc! {}).await.map(drop)
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_values_in_errors_of_the_server_are_not_stored() {
    let mongo = Mongo::new().await;
    let validator = doc! { "$jsonSchema": { "properties": { "age": { "bsonType": "int" } } } };
    mongo.db.create_collection("users").validator(validator).await.unwrap();
    let index = doc! { "key": { "email": 1 }, "name": "email_1", "unique": true };
    mongo.db.run_command(doc! { "createIndexes": "users", "indexes": [index] }).await.unwrap();
    let users = mongo.db.collection::<Document>("users");
    users.insert_one(doc! { "_id": VALUE, "email": VALUE }).await.unwrap();
    let handler = move |order: OrderPlaced| {
        let failed = fail(users.clone(), order.order_id / 2);
        async move {
            let error = failed.await.unwrap_err();
            let is_debug = order.order_id % 2 == 1;
            Err::<(), _>(if is_debug {
                HandlerError::terminal(format!("{error:?}"))
            } else {
                HandlerError::terminal(error)
            })
        }
    };
    mongo.append(&(0..).take(2 * KINDS.len()).map(placed).collect::<Vec<_>>()).await;
    let relay = mongo.relay(Router::builder().on("users.change", handler));
    until("all have failed", async || mongo.history().await.len() == 2 * KINDS.len()).await;
    relay.stop().await;
    // The driver's errors have the server's response in hexadecimal.
    let forms = [VALUE, "68756e746572"];
    let errors = mongo.rows().await.into_iter().map(|row| row.last_error.unwrap().1);
    let is_wrong = |(index, error): &(usize, String)| {
        !error.contains(KINDS[index / 2]) || forms.iter().any(|form| error.contains(form))
    };
    let wrong: Vec<_> = errors.enumerate().filter(is_wrong).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    mongo.drop().await;
}
