//! Former flags and JSON keys have the right effects and values.

use outbox_core::{HandlerError, Relay, Router};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx};
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    subject::append,
};
use serde_json::json;
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::SeqCst},
};

for_each_database!(a_script_replays_for_all_handlers_and_reads_former_keys);

async fn a_script_replays_for_all_handlers_and_reads_former_keys(database: &TestDatabase) {
    let calls = Arc::new(AtomicU32::new(0));
    let counted = calls.clone();
    let count = move |_: OrderPlaced, _: Tx| {
        counted.fetch_add(1, SeqCst);
        async { Ok::<_, HandlerError>(()) }
    };
    let refuse = |_: OrderPlaced| async { Err::<(), _>(HandlerError::terminal("no")) };
    let router = Router::builder().state(HandlerPool::new(database.connect().await));
    let router = router.on("tests.count", count).on("tests.refuse", refuse).build().unwrap();
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router);
    let run = async |line: &str| {
        let arguments: Vec<_> = line.split(' ').chain(["--json"]).collect();
        outbox(database, &arguments).await.success().json()
    };
    append(&database.db, &[placed(1)]).await;
    relay.pass().await.unwrap();

    let mut chain = vec![json!("1")];
    for (arguments, expected) in [("1 --all-handlers", 2), ("--all", 2), ("--all --all-handlers", 3)] {
        let output = run(&format!("replay {arguments} --yes --reason fixed")).await;
        chain.push(output["results"][0]["replayed_as"].clone());
        assert_eq!(relay.pass().await.unwrap().dead, 1);
        assert_eq!(calls.load(SeqCst), expected, "{arguments}");
    }
    let shown = run(&format!("show {}", chain[3].as_str().unwrap())).await;
    assert_eq!(shown["chain"], json!(chain));
    assert_eq!(shown["row"]["replay_of"], chain[2]);
    assert_eq!(shown["row"]["reason"], "fixed");
    assert_eq!(shown["attempts"][0]["class"], "terminal");
    let event = &run("status").await["events"][0];
    assert_eq!((&event["is_complete"], &event["dead"]), (&json!(true), &json!({ "terminal": 1 })));
}
