//! The command line and the console.

use crate::harness::{Mongo, shared_url};
use axum::{body::Body, http::Request};
use outbox_conformance::{
    events::{OrderPlaced, placed},
    subject::Subject,
    wait::until,
};
use outbox_core::consume::{InboundStore, PositionChange};
use outbox_mongodb::{HandlerError, RelayConfig, Router, mongodb::bson::doc};
use outbox_tests::{command::outbox_on_mongodb, running::fast};
use outbox_web::{Console, Operator};
use tower::ServiceExt;

/// The URL of a test's database on the shared server.
pub(crate) fn url(mongo: &Mongo) -> String {
    let url = shared_url();
    let (path, query) = url.split_once('?').unwrap_or((&url, ""));
    format!("{}/{}?{query}", path.splitn(4, '/').take(3).collect::<Vec<_>>().join("/"), mongo.db.name())
}

/// Row 1 is a dead letter that blocks row 2. Row 3 is dispatched. The relay of the program `shop` has stopped.
async fn in_trouble() -> Mongo {
    let mongo = Mongo::new().await;
    mongo
        .append(&[
            placed(1).with_ordering_key("a"),
            placed(2).with_ordering_key("a"),
            placed(3).with_aggregate("customer", "7"),
        ])
        .await;
    let mail = async |order: OrderPlaced| {
        if order.order_id == 1 { Err(HandlerError::terminal("no such address")) } else { Ok(()) }
    };
    let relay = mongo.relay_with(
        Router::builder().on("mail.send", mail),
        RelayConfig { program: "shop".to_owned(), ..fast() },
    );
    until("two rows have ended", async || {
        mongo.count("outbox", doc! { "finished_at": { "$exists": true } }).await == 2
    })
    .await;
    relay.stop().await;
    mongo
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_command_works() {
    let mongo = in_trouble().await;
    let outbox = async |arguments: &str| {
        outbox_on_mongodb(&url(&mongo), &arguments.split(' ').collect::<Vec<_>>()).await
    };
    let json = async |arguments: &str| outbox(&format!("--json {arguments}")).await.success().json();
    outbox("doctor").await.failed(1, "error[key-blocked]").failed(1, "outbox replay 1 ");
    assert_eq!(json("status").await["blocked"]["waiting_rows"], 1);
    assert_eq!(json("handlers").await["handlers"][0]["id"], "mail.send");
    json("events").await;
    assert_eq!(json("list --replayable").await["rows"][0]["id"], "1");
    assert_eq!(json("show 1").await["attempts"][0]["error"], "no such address");
    assert_eq!(json("replay 1 --reason test").await["results"][0]["new_row"], "4");
    for arguments in [
        "retry-now 4",
        "skip 4 --reason test --yes",
        "pause --handler mail.send --reason test",
        "resume --handler mail.send",
    ] {
        json(arguments).await;
    }
    outbox("release 2 --yes").await.failed(1, "only a claimed row");
    outbox("publish-again --publication broker.orders --since 1h --dry-run")
        .await
        .failed(1, "no live relay has a publication");
    outbox("catch-up --handler mail.send --since 1h --repeat --yes").await.failed(1, "skipped");
    assert_eq!(mongo.count("outbox_deliveries", doc! {}).await, 1);
    assert_eq!(json("retire mail.send --yes").await["deleted"], 1);
    json("forget shop --retire --yes").await;
    json("process-again 3 --reason test --yes").await;
    let archive = std::env::temp_dir().join(format!("{}.jsonl", mongo.db.name()));
    assert_eq!(
        json(&format!("purge --older-than 0s --yes --archive {}", archive.display())).await["count"],
        1
    );
    assert!(std::fs::read_to_string(&archive).unwrap().contains("total_cents"));
    std::fs::remove_file(archive).unwrap();
    outbox("purge --resolved --older-than 0s --yes").await.failed(3, "this outbox is archived first");
    assert_eq!(json("purge --resolved --older-than 0s --yes --without-archive").await["count"], 2);
    // `process-again` has stored the event anew.
    let owed = outbox("--json erase --aggregate customer/7 --yes").await.failed(1, "still owed").json();
    json(&format!("skip {} --yes", owed["left"][0].as_str().unwrap())).await;
    assert_eq!(json("erase --aggregate customer/7 --yes").await["count"], 1);
    outbox("--prefix in_ status").await.failed(3, "migrate up");
    outbox("--prefix in_ migrate status").await.failed(1, "create_collections");
    json("--prefix in_ migrate up").await;
    json("--prefix in_ doctor").await;
    let received = [placed(1).with_aggregate("customer", "8")];
    mongo.store.received().store_received("tests", &received, &PositionChange::default()).await.unwrap();
    outbox("erase --aggregate customer/8 --yes")
        .await
        .failed(1, "`outbox --prefix in_ erase --aggregate customer/8`");
    outbox("--schema other status").await.failed(2, "name the database in the URL");
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_shows_each_page() {
    let mongo = in_trouble().await;
    let console = Console::new(mongo.store.clone()).into_router();
    let pages = [
        ("/", "orders.order-placed"),
        ("/events", "orders.order-placed"),
        ("/events/1", "no such address"),
        ("/keys", "=a"),
        ("/relays", "mail.send"),
        ("/doctor", "block ordering keys"),
        ("/metrics", "outbox_"),
    ];
    for (path, text) in pages {
        // A page gives up after some seconds, which a busy machine can need.
        until(path, async || {
            let request = Request::get(path).extension(Operator::new("ann")).body(Body::empty()).unwrap();
            let response = console.clone().oneshot(request).await.unwrap();
            String::from_utf8_lossy(&axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap())
                .contains(text)
        })
        .await;
    }
    mongo.drop().await;
}
