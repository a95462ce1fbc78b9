//! Measures an idle relay with the default settings: the CPU time of this process and of its database sessions, and its
//! statements. CPU time is read from `/proc`, so PostgreSQL must run on this machine.

#![allow(clippy::cast_precision_loss)]

use crate::Size;
use outbox_benches::{Backlog, OrderPlaced, connect, fill, usage};
use outbox_core::{HandlerError, OutboxEvent, Relay, Router};
use outbox_seaorm::SeaOrmStore;
use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use serde::{Deserialize, Serialize};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// An ordered event.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.order-moved", version = 1, ordering = key(order_id))]
struct OrderMoved {
    order_id: u64,
}

/// Warm-up before the measurement.
const SETTLES: Duration = Duration::from_secs(5);

pub(crate) async fn run(url: &str, size: Size) {
    let mut db = connect(url).await;
    fill(&db, Backlog::Unordered, 0).await;
    let statements = Arc::new(AtomicU64::new(0));
    db.set_metric_callback({
        let statements = statements.clone();
        move |_| {
            statements.fetch_add(1, Ordering::Relaxed);
        }
    });
    let running = start(&db);
    sleep(SETTLES).await;
    let pids = backends(&db).await;
    let before = (usage::cpu(), cpu_of(&pids), statements.load(Ordering::Relaxed));
    let started = Instant::now();
    sleep(Duration::from_secs(size.of(30) as u64)).await;
    let elapsed = started.elapsed().as_secs_f64();
    let [own, theirs] = [usage::cpu() - before.0, cpu_of(&pids) - before.1].map(|cpu| cpu / elapsed * 100.0);
    let statements = (statements.load(Ordering::Relaxed) - before.2) as f64 / elapsed;
    println!("{own:.2} % of a core, {theirs:.2} % in the database, {statements:.1} statements a second");
    assert!(!running.is_finished(), "the relay has ended");
}

/// Starts a relay for an unordered and an ordered event.
fn start(db: &DatabaseConnection) -> tokio::task::JoinHandle<()> {
    let router = Router::builder()
        .on("bench.nothing", |_: OrderPlaced| async { Ok::<(), HandlerError>(()) })
        .on("bench.nothing-ordered", |_: OrderMoved| async { Ok::<(), HandlerError>(()) });
    let relay = Relay::new(SeaOrmStore::new(db.clone()), router.build().expect("a router"));
    tokio::spawn(async move { relay.run(std::future::pending()).await.expect("a relay") })
}

/// Server processes of this database.
async fn backends(db: &DatabaseConnection) -> Vec<i32> {
    let sql = "SELECT pid FROM pg_stat_activity WHERE datname = current_database()";
    let rows = db.query_all_raw(Statement::from_string(DbBackend::Postgres, sql)).await.expect("processes");
    let pids = rows.iter().map(|row| row.try_get_by_index(0).expect("a process"));
    pids.filter(|pid: &i32| Path::new(&format!("/proc/{pid}/schedstat")).exists()).collect()
}

fn cpu_of(pids: &[i32]) -> f64 {
    pids.iter().map(|pid| usage::cpu_of(Path::new(&format!("/proc/{pid}")))).sum()
}
