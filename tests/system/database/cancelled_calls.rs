use super::{execute, short_lease, until_unfinished};
use outbox_core::{
    Archive, HandlerError, OutboxStore, Relay, RelayConfig, RetryPolicy, Router, RouterBuilder, State,
    operate::{Purge, PurgeTarget},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::When,
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, placed, placed_many},
    for_each_server,
    running::{Running, fast},
    subject::append,
    wait::until,
    wire::Wire,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use std::{
    future::{pending, poll_fn},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::Poll,
    time::Duration,
};
use tokio::runtime::Handle;
use tower::timeout::TimeoutLayer;

for_each_server! {
    a_timeout_in_a_begin_loses_no_later_write,
    a_timeout_of_a_layer_in_a_begin_loses_no_later_write,
    a_lost_lease_in_a_begin_loses_no_later_write,
    a_shutdown_in_a_begin_loses_no_later_write,
    a_cancelled_archive_loses_no_later_write,
    a_destructor_of_a_cancelled_call_can_spawn_a_task,
}

const SECOND: Duration = Duration::from_secs(1);

/// A pool of one connection, whose first user never gets the response to its BEGIN.
struct StallingPool {
    db: DatabaseConnection,
    wire: Wire,
    has_stalled: AtomicBool,
    is_cancelled: AtomicBool,
}

struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl StallingPool {
    async fn new(database: &TestDatabase) -> Arc<Self> {
        let wire = Wire::before(&database.url).await;
        let db = connect(&wire.url, 1).await;
        wire.slow_down();
        Arc::new(Self { db, wire, has_stalled: false.into(), is_cancelled: false.into() })
    }

    async fn stall_once(&self) {
        if self.has_stalled.load(SeqCst) {
            return;
        }
        let before = self.wire.statements();
        let mut begin = pin!(self.db.begin());
        poll_fn(|cx| {
            if self.wire.statements() > before { Poll::Ready(()) } else { begin.as_mut().poll(cx).map(drop) }
        })
        .await;
        self.has_stalled.store(true, SeqCst);
        let _cancelled = OnDrop(|| self.is_cancelled.store(true, SeqCst));
        pending::<()>().await;
    }

    async fn until_cancelled(&self) {
        until("the call is cancelled", async || self.is_cancelled.load(SeqCst)).await;
    }

    async fn until_stalled(&self) {
        until("the call has sent its BEGIN", async || self.has_stalled.load(SeqCst)).await;
    }

    fn router(self: &Arc<Self>) -> RouterBuilder {
        let pool = self.clone();
        let book = move |event: OrderPlaced, State(db): State<DatabaseConnection>| {
            let pool = pool.clone();
            async move {
                pool.stall_once().await;
                db.execute_unprepared(&ticket(event.order_id)).await?;
                Ok::<(), HandlerError>(())
            }
        };
        Router::builder().state(self.db.clone()).on("tests.book", book)
    }
}

fn ticket(order: i32) -> String {
    format!("INSERT INTO tickets (state, lock_version) VALUES ('booked', {order})")
}

/// The number of orders with a committed ticket. A slow machine can cause repeats.
async fn booked_orders(database: &TestDatabase) -> i64 {
    database.count("(SELECT DISTINCT lock_version FROM tickets) AS orders").await
}

async fn start(database: &TestDatabase, router: RouterBuilder, config: RelayConfig) -> Running {
    append(&database.db, &[placed(99)]).await;
    let retry = RetryPolicy { base: Duration::ZERO, cap: Duration::ZERO, ..RetryPolicy::default() };
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap());
    Running::start(relay.with_config(RelayConfig { retry, concurrency: 1, ..config }))
}

async fn all_writes_are_stored(database: &TestDatabase, pool: &StallingPool, running: Running) {
    pool.until_cancelled().await;
    append(&database.db, &placed_many(19)).await;
    until_unfinished(&database.db, 0).await;
    running.stop().await;
    assert_eq!(booked_orders(database).await, 20);
}

async fn a_timeout_in_a_begin_loses_no_later_write(database: &TestDatabase) {
    let pool = StallingPool::new(database).await;
    let running = start(database, pool.router(), RelayConfig { handler_timeout: SECOND, ..fast() }).await;
    all_writes_are_stored(database, &pool, running).await;
}

async fn a_timeout_of_a_layer_in_a_begin_loses_no_later_write(database: &TestDatabase) {
    let pool = StallingPool::new(database).await;
    let running = start(database, pool.router().layer(TimeoutLayer::new(SECOND)), fast()).await;
    all_writes_are_stored(database, &pool, running).await;
}

async fn a_lost_lease_in_a_begin_loses_no_later_write(database: &TestDatabase) {
    let pool = StallingPool::new(database).await;
    let running = start(database, pool.router(), short_lease()).await;
    pool.until_stalled().await;
    execute(&database.db, "UPDATE outbox SET lease_token = message_id WHERE status = 'claimed'").await;
    all_writes_are_stored(database, &pool, running).await;
}

async fn a_shutdown_in_a_begin_loses_no_later_write(database: &TestDatabase) {
    let pool = StallingPool::new(database).await;
    let running = start(database, pool.router(), RelayConfig { shutdown_timeout: SECOND, ..fast() }).await;
    pool.until_stalled().await;
    running.stop().await;
    pool.until_cancelled().await;
    execute(&pool.db, &ticket(1)).await;
    assert_eq!(booked_orders(database).await, 1);
}

async fn a_cancelled_archive_loses_no_later_write(database: &TestDatabase) {
    let pool = StallingPool::new(database).await;
    append(&database.db, &[placed(1)]).await;
    let store = SeaOrmStore::new(database.db.clone());
    let router = Router::builder().ignore::<OrderPlaced>().build().unwrap();
    Relay::new(store.clone(), router).pass().await.unwrap();
    let stalling = pool.clone();
    let store = outbox_core::OutboxTools::archived_to(
        store,
        Archive::new(move |_| {
            let pool = stalling.clone();
            async move {
                pool.stall_once().await;
                Ok::<(), std::io::Error>(())
            }
        }),
    );
    let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 9 };
    tokio::select! {
        purged = store.purge(&purge).at(0) => panic!("{purged:?}"),
        () = pool.until_stalled() => {}
    }
    pool.until_cancelled().await;
    execute(&pool.db, &ticket(1)).await;
    assert_eq!(booked_orders(database).await, 1);
}

/// On MySQL, the destructor needs a handle that it has obtained earlier.
async fn a_destructor_of_a_cancelled_call_can_spawn_a_task(database: &TestDatabase) {
    let (has_run, is_mysql) = (Arc::new(AtomicBool::new(false)), database.backend == Backend::MySql);
    let handler = move |_: OrderPlaced, State(has_run): State<Arc<AtomicBool>>| async move {
        if has_run.load(SeqCst) {
            return Ok::<(), HandlerError>(());
        }
        let earlier = is_mysql.then(Handle::current);
        let _guard = OnDrop(|| {
            let has_run = has_run.clone();
            earlier.clone().unwrap_or_else(Handle::current).spawn(async move { has_run.store(true, SeqCst) });
        });
        pending().await
    };
    let router = Router::builder().state(has_run.clone()).on("tests.hang", handler);
    let running = start(database, router, RelayConfig { handler_timeout: SECOND / 10, ..fast() }).await;
    until("the task has run", async || has_run.load(SeqCst)).await;
    running.stop().await;
}
