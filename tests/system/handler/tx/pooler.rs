use super::{Effects, Fine, impatient};
use outbox_core::{ErrorClass, RelayConfig};
use outbox_seaorm::Tx;
use outbox_tests::{
    database::{TestDatabase, connect},
    events::OrderPlaced,
    for_each_database,
    own_server::OwnServer,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use std::{sync::Arc, time::Duration};
use tokio::sync::Barrier;

for_each_database! {
    a_timeout_is_retried_if_the_pooler_has_no_session_for_the_check on [postgres],
    a_session_that_the_pooler_has_given_to_another_client_is_left_alone on [postgres],
}

const TIMEOUT: Duration = Duration::from_secs(5);
const LOCK: &str = "SELECT pg_advisory_xact_lock(1)";

/// Returns the pooler, and the URL of the database behind it.
fn pooler(database: &TestDatabase, sessions: u32) -> (OwnServer, String) {
    let variables = vec![("OWN_SERVER", database.url.clone()), ("OWN_POOL_SIZE", sessions.to_string())];
    let pooler = OwnServer::start_with("pgbouncer", variables);
    let url =
        format!("{}/{}", pooler.url.rsplit_once('/').unwrap().0, database.url.rsplit_once('/').unwrap().1);
    (pooler, url)
}

async fn hold_lock(database: &TestDatabase) -> DatabaseTransaction {
    let holder = database.db.begin().await.unwrap();
    holder.execute_unprepared(LOCK).await.unwrap();
    holder
}

fn config() -> RelayConfig {
    RelayConfig { handler_timeout: TIMEOUT, ..impatient() }
}

async fn a_timeout_is_retried_if_the_pooler_has_no_session_for_the_check(database: &TestDatabase) {
    let (mut effects, order) = Effects::of_one(database).await;
    let (_pooler, url) = pooler(database, 2);
    effects.pool = connect(&url, 1).await;
    let holder = hold_lock(database).await;
    let other_client = connect(&url, 1).await.begin().await.unwrap();
    let waits = async |_: OrderPlaced, tx: Tx| {
        Fine::Ok(tx.begin_plain().await?.execute_unprepared(LOCK).await.map(drop)?)
    };
    let relay = effects.relay(waits).with_config(config());
    // The relay's first check gives up after 4 s, and its last one begins after 8 s. The result is the same with any other timing.
    let free_a_session = async {
        until("the handler waits", async || database.waiting_sessions().await == 1).await;
        tokio::time::sleep(TIMEOUT + Duration::from_secs(6)).await;
        other_client.rollback().await.unwrap();
    };
    let (report, ()) = tokio::join!(relay.pass(), free_a_session);
    assert_eq!((report.unwrap().retried, effects.error(&order).await.0), (1, ErrorClass::Timeout));
    holder.rollback().await.unwrap();
}

async fn a_session_that_the_pooler_has_given_to_another_client_is_left_alone(database: &TestDatabase) {
    let (mut effects, order) = Effects::of_one(database).await;
    let (_pooler, url) = pooler(database, 3);
    effects.pool = connect(&url, 1).await;
    let other_client = connect(&url, 1).await;
    let holder = hold_lock(database).await;
    let turn = Arc::new(Barrier::new(2));
    let handlers_turn = turn.clone();
    let commits = move |_: OrderPlaced, tx: Tx| {
        let turn = handlers_turn.clone();
        async move {
            let tx = tx.begin_plain().await?;
            tx.execute_unprepared("COMMIT").await?;
            turn.wait().await;
            turn.wait().await;
            Fine::Ok(tx.execute_unprepared(LOCK).await.map(drop)?)
        }
    };
    // The pooler hands out the session that was released last.
    let request = async {
        turn.wait().await;
        let tx = other_client.begin().await.unwrap();
        turn.wait().await;
        tx.execute_unprepared(LOCK).await
    };
    let pass = async {
        effects.relay(commits).with_config(config()).pass().await.unwrap();
        holder.rollback().await.unwrap();
    };
    let (answer, ()) = tokio::join!(request, pass);
    assert!(answer.is_ok(), "{answer:?}");
    assert_eq!(effects.error(&order).await.0, ErrorClass::Uncertain);
}
