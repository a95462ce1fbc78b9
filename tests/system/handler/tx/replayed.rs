use super::*;
use outbox_core::{MessageContext, OutboxOperator, State};
use outbox_seaorm::Inbox;
use outbox_tests::for_each_database;
use std::sync::{Arc, Mutex};

for_each_database! {
    only_processing_again_repeats_effects,
}

async fn only_processing_again_repeats_effects(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let received = Arc::new(Mutex::new(Vec::new()));
    let ids = received.clone();
    // Its effect is committed, but the first call fails after that.
    let credit = move |event: OrderPlaced, State(db): State<DatabaseConnection>, cx: MessageContext| {
        ids.lock().unwrap().push(cx.message_id());
        let is_first = ids.lock().unwrap().len() == 1;
        async move {
            let once = async |tx: &OutboxTransaction| effect(tx, &event, "credit").await;
            let _ = Inbox::default().once_in(&db, "tests.credit", cx.message_id(), once).await?;
            if is_first { Err(HandlerError::terminal("no answer")) } else { Fine::Ok(()) }
        }
    };
    let router = effects.router().state(database.db.clone()).on("tests.count", count);
    let relay = effects.relay_of(router.on("tests.credit", credit));
    assert_eq!((relay.pass().await.unwrap().dead, effects.count().await), (1, 2));

    let store = effects.subject.store();
    store.replay(effects.row(&order).await.id, "ann", None).await.unwrap();
    assert_eq!((relay.pass().await.unwrap().dispatched, effects.count().await), (1, 2));
    assert_eq!(*received.lock().unwrap(), [order.message_id; 2], "the receiver recognises the copy");

    store.process_again(effects.row(&order).await.id, "ann", None).await.unwrap();
    assert_eq!((relay.pass().await.unwrap().dispatched, effects.count().await), (1, 4));
    assert_ne!(received.lock().unwrap()[2], order.message_id);
}
