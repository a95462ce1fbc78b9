use super::bank::{self, account, latest_run, with_balance};
use outbox_seaorm::{Backfill, OutboxTransaction, RelayConfig, StartOptions};
use outbox_tests::{
    database::{TestDatabase, connect, count},
    running::fast,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI32, Ordering::SeqCst},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

const ROWS: i32 = 2_400;
const CLIENTS: i32 = 3;

/// What happens to the replica that reads a row next.
enum Mishap {
    Kill,
    /// The replica's only thread stops until the sender is dropped.
    Freeze(mpsc::Receiver<()>),
}

/// The state that replicas and clients share.
#[derive(Default)]
struct Scene {
    /// The rows at which the mishaps strike, the last one first.
    mishaps: Mutex<Vec<(i32, Mishap)>>,
    /// The row that a replica has read last.
    position: AtomicI32,
    is_over: AtomicBool,
}

/// Runs a backfill of new accounts on two replicas, which are killed twice and frozen once in the middle of a page. Then compares the
/// mirror with the table. SQLite has one replica, and no freeze, which would stop all writers.
pub(crate) async fn run_seed(
    database: &TestDatabase,
    seed: u64,
    receiver: &'static str,
    options: impl Fn() -> StartOptions + Clone + Send + 'static,
) {
    let db = &database.db;
    db.execute_unprepared("DELETE FROM bank_entries; DELETE FROM bank_accounts; DELETE FROM bank_mirror")
        .await
        .unwrap();
    bank::fill(db, 1..=ROWS).await;
    let mut random = fastrand::Rng::with_seed(seed);
    let (thaw, frozen) = mpsc::channel();
    let has_servers = database.backend.has_concurrent_writers();
    let mut mishaps = vec![(random.i32(1_000..1_500), Mishap::Kill), (random.i32(1..1_000), Mishap::Kill)];
    if has_servers {
        mishaps.insert(0, (random.i32(1_500..2_000), Mishap::Freeze(frozen)));
    }
    let scene = Arc::new(Scene { mishaps: Mutex::new(mishaps), ..Scene::default() });

    let replica = || {
        let (url, scene, options) = (database.url.clone(), scene.clone(), options.clone());
        thread::spawn(move || while !serve(&url, &scene, receiver, options()) {})
    };
    let replicas: Vec<_> = (0..=u8::from(has_servers)).map(|_| replica()).collect();
    let client = |number| tokio::spawn(send_requests(db.clone(), scene.clone(), number, random.fork()));
    let clients: Vec<_> = (0..CLIENTS).map(client).collect();
    Backfill::new(bank::NAME, bank::raise_found).deliver_to([receiver]).start(db).await.unwrap();

    let run = bank::finished(db).await;
    drop(thaw);
    for client in clients {
        assert!(client.await.unwrap().unwrap() > 0, "seed {seed}");
    }
    assert!(scene.mishaps.lock().unwrap().is_empty(), "seed {seed}");
    assert_eq!(run.left_out, 0, "seed {seed}");
    let of_run = format!("outbox WHERE correlation_id = '{}'", run.id);
    assert_eq!(
        database.count(&format!("(SELECT DISTINCT aggregate_id FROM {of_run}) AS a")).await,
        database.count(&of_run).await
    );

    bank::delivered(db, "").await;
    // Behind a broker, the mirror has tables for its received events.
    if count(db, "in_outbox").await.is_ok() {
        let missing = "outbox WHERE message_id NOT IN (SELECT message_id FROM in_outbox)";
        until("the consumer has all events", async || database.count(missing).await == 0).await;
        bank::delivered(db, "in_").await;
    }
    assert_eq!(bank::differences(db).await, [], "seed {seed}");
    scene.is_over.store(true, SeqCst);
    for replica in replicas {
        replica.join().unwrap();
    }
}

/// Runs a replica on this thread. Returns `false` if it was killed: its runtime is dropped with all tasks and connections.
fn serve(url: &str, scene: &Arc<Scene>, receiver: &str, options: StartOptions) -> bool {
    let killed = Arc::new(Notify::new());
    let (shared, kill) = (scene.clone(), killed.clone());
    let backfill = Backfill::new(bank::NAME, move |row: &account::Model, events| {
        shared.position.store(row.id, SeqCst);
        let mishap = shared.mishaps.lock().unwrap().pop_if(|(id, _)| *id <= row.id);
        match mishap {
            Some((_, Mishap::Kill)) => kill.notify_one(),
            Some((_, Mishap::Freeze(frozen))) => frozen.recv().unwrap_or_default(),
            None => {}
        }
        bank::raise_found(row, events);
    })
    .deliver_to([receiver]);
    // The mirror has a `Tx`, so a lease that is lost does no harm.
    let (lease, handler_timeout) = (Duration::from_secs(4), Duration::from_secs(10));
    let config = RelayConfig {
        lease,
        handler_timeout,
        max_crashes: 100,
        poll_max: Duration::from_millis(100),
        ..fast()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let db = connect(url, 5).await;
        let relay = options.config(config).backfill(backfill).start(&db).await.unwrap();
        let is_over = async {
            while !scene.is_over.load(SeqCst) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = killed.notified() => false,
            () = is_over => relay.shutdown().await.is_ok(),
        }
    })
}

/// Changes rows around the position of the run until that has ended, and returns the number of requests. Each client has rows of its
/// own, so a deadlock would involve the backfill.
async fn send_requests(
    db: DatabaseConnection,
    scene: Arc<Scene>,
    number: i32,
    mut random: fastrand::Rng,
) -> Result<u32, DbErr> {
    let (mut deleted, mut parents) = (BTreeSet::new(), BTreeSet::new());
    let mut requests = 0;
    while requests == 0
        || bank::backfill().latest_run(&db).await?.is_none()
        || latest_run(&db).await.is_running()
    {
        let (began, position) = (Instant::now(), scene.position.load(SeqCst));
        let mut pick =
            || ((position + random.i32(-100..600)) / CLIENTS).clamp(1, ROWS / CLIENTS - 1) * CLIENTS + number;
        let (id, other) = (pick(), pick());
        let balance = random.i32(..0);
        if deleted.remove(&id) {
            with_balance(id, balance).insert(&db).await?;
        } else if random.u8(..4) == 0 && !parents.contains(&id) {
            with_balance(id, balance).delete(&db).await?;
            deleted.insert(id);
        } else {
            let tx = OutboxTransaction::begin(&db).await?;
            if random.bool() {
                tx.execute_unprepared(&format!("INSERT INTO bank_entries VALUES ({id})")).await?;
                parents.insert(id);
            }
            for id in [id, other].into_iter().filter(|id| !deleted.contains(id)) {
                // The pause keeps the locks for as long as a request would.
                tokio::time::sleep(Duration::from_millis(3)).await;
                with_balance(id, balance).update(&tx).await?;
            }
            tx.commit().await?;
        }
        requests += 1;
        // On a slow machine, a fixed pause would leave SQLite's lock to the clients, and the short leases would expire.
        let pause = (3 * began.elapsed()).clamp(Duration::from_millis(30), Duration::from_secs(2));
        tokio::time::sleep(pause).await;
    }
    Ok(requests)
}
