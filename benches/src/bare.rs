//! The usual workload with only the statements that it needs. Its rate shows roughly what a relay could reach.
//!
//! It sends the store's claim, and for each commit the handler's INSERTs and the mark. It has no start, no time limits, no
//! protection of the handler's transaction, and no look at deliveries.

use crate::{
    peers::{Command, POOL, Sink, Usual, ready},
    usual::{OrderChanged, Writer, store_backlog},
};
use outbox_core::{
    EventName, OutboxStore,
    observe::ClaimedRow,
    spi::{ClaimRequest, LeaseToken, Recovery},
};
use outbox_seaorm::SeaOrmStore;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, TransactionTrait};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, task::JoinSet};

/// The rows of a claim. They cover half of the 1,000 keys, so the next claim can run while these rows are handled.
const CLAIM: u32 = 500;

/// Stores a backlog, and measures how long the statements need for it.
pub async fn run(db: &DatabaseConnection, usual: Usual) {
    store_backlog(db, usual).await;
    let (store, command) = (SeaOrmStore::new(db.clone()), Command::Usual(usual));
    store.check().await.expect("the tables");
    let writer = Writer { sink: Arc::new(Sink::new(command)), calls: usual.calls };
    // As in a `HandlerPool`, two connections stay free. On SQLite, a second writer would only sleep.
    let writers = if store.claims_at_once() { POOL as usize - 2 } else { 1 };
    let connections = Arc::new(Semaphore::new(writers));
    let (started, mut tasks, mut claimed) = (ready(), JoinSet::new(), 0);
    while claimed < usual.events {
        let (token, rows) = claim(&store).await;
        claimed += rows.len() as u64;
        if rows.is_empty() {
            // All keys are claimed. Most of them are free again when half of the tasks have ended.
            for _ in 0..tasks.len().div_ceil(2) {
                tasks.join_next().await.expect("a task").expect("no panic");
            }
        }
        for rows in chains(rows, usual.calls.of_a_commit() as usize) {
            let (db, writer, connections) = (db.clone(), writer.clone(), connections.clone());
            tasks.spawn(async move {
                let _connection = connections.acquire().await.expect("an open semaphore");
                for batch in rows.chunks(writer.calls.of_a_commit() as usize) {
                    commit(&db, &writer, token, batch).await;
                }
            });
        }
        while let Some(ended) = if writers == 1 { tasks.join_next().await } else { tasks.try_join_next() } {
            ended.expect("no panic");
        }
    }
    tasks.join_all().await;
    writer.sink.report(command, started, 0);
}

async fn claim(store: &SeaOrmStore) -> (LeaseToken, Vec<ClaimedRow>) {
    let request = ClaimRequest {
        claimed_by: "bare",
        token: LeaseToken::new(),
        lease: Duration::from_mins(1),
        limit: CLAIM,
        event_limit: CLAIM,
        max_bytes: u64::MAX,
        max_crashes: 4,
        routes: &[EventName::new("bench.order-changed", 1)],
        proceed: &[],
        since: None,
        report_on: None,
    };
    let claimed = store.claim_ordered(&request, Recovery::Beside { slots: 1, single: true }).await;
    (request.token, claimed.expect("a claim").rows)
}

/// Splits rows into parts that can run at the same time. A part fits into one batch, or has one key.
fn chains(rows: Vec<ClaimedRow>, size: usize) -> Vec<Vec<ClaimedRow>> {
    let mut runs = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        runs.entry(row.envelope.ordering_key.clone()).or_default().push(row);
    }
    let mut chains = Vec::<Vec<_>>::new();
    for mut run in runs.into_values() {
        match chains.last_mut() {
            Some(chain) if chain.len() + run.len() <= size => chain.append(&mut run),
            _ => chains.push(run),
        }
    }
    chains
}

async fn commit(db: &DatabaseConnection, writer: &Writer, token: LeaseToken, rows: &[ClaimedRow]) {
    let order = |row: &ClaimedRow| {
        serde_json::from_str::<OrderChanged>(&row.envelope.payload).expect("an event").order_id
    };
    let tx = db.begin().await.expect("a transaction");
    writer.insert(&tx, &rows.iter().map(order).collect::<Vec<_>>()).await.expect("the handler's rows");
    let ids = rows.iter().map(|row| row.id.to_string()).collect::<Vec<_>>().join(", ");
    let bytes = format!("X'{}'", token.0.simple());
    let (hint, now, token) = match db.get_database_backend() {
        DbBackend::Postgres => ("", "statement_timestamp()", format!("'{}'", token.0)),
        DbBackend::MySql => ("FORCE INDEX (PRIMARY)", "UTC_TIMESTAMP(6)", bytes),
        _ => ("", "strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now')", bytes),
    };
    let mark = format!(
        "UPDATE outbox {hint} SET status = 'dispatched', finished_at = {now}, claimed_by = NULL, lease_token = NULL,
                lease_expires_at = NULL WHERE id IN ({ids}) AND lease_token = {token}"
    );
    assert_eq!(tx.execute_unprepared(&mark).await.expect("a mark").rows_affected(), rows.len() as u64);
    tx.commit().await.expect("a commit");
}
