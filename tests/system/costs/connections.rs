use super::Table;
use outbox_seaorm::{HandlerError, State, Tx, start_with};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, OrderShipped, placed, placed_many},
    subject::append,
    wait::until,
};
use sea_orm::{DatabaseConnection, DbBackend, TransactionTrait, sqlx::sqlite::SqlitePoolOptions};
use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::sync::watch;

const PEAK: &str = "during a backlog";
const TRANSACTIONS: &str = "of these, for calls with `Tx`";
const LIGHT: &str = "under light traffic after it";
const STOPPED: &str = "after a shutdown";

/// Counts the calls that hold a connection, and keeps them waiting until it is opened.
#[derive(Clone)]
struct Barrier {
    holders: Arc<AtomicUsize>,
    is_open: watch::Sender<bool>,
}

impl Barrier {
    async fn hold<T>(&self, _connection: T) -> Result<(), HandlerError> {
        self.holders.fetch_add(1, SeqCst);
        drop(self.is_open.subscribe().wait_for(|is_open| *is_open).await);
        Ok(())
    }
}

pub(super) async fn measure(database: &TestDatabase, table: &mut Table) {
    if database.backend == Backend::Sqlite {
        return table.record(PEAK, added_on_sqlite(database).await);
    }
    let db = connect(&database.url, 10).await;
    let barrier = Barrier { holders: Arc::default(), is_open: watch::Sender::new(false) };
    let in_transaction =
        async |_: OrderPlaced, tx: Tx, State(barrier): State<Barrier>| barrier.hold(tx.begin().await?).await;
    let on_pool =
        async |_: OrderShipped, State(db): State<DatabaseConnection>, State(barrier): State<Barrier>| {
            barrier.hold(db.begin().await?).await
        };
    let relay = start_with(&db, |router| {
        router.state(barrier.clone()).on("costs.book", in_transaction).on("costs.query", on_pool)
    });
    let relay = relay.await.unwrap();
    let peak = Cell::new(0);
    let added = async || {
        // The test's own pool can open a connection between the two counts, and a closed session can linger.
        let added = sessions_beside(database, &db).await.min(sessions_beside(database, &db).await);
        peak.set(peak.get().max(added));
        added
    };
    let holders = || barrier.holders.load(SeqCst);
    append(&database.db, &placed_many(20)).await;
    until("the calls have their transactions", async || table.accepts(TRANSACTIONS, holders())).await;
    let shipped = outbox_core::Envelope::new(&OrderShipped { carrier: "a".into() }).unwrap();
    append(&database.db, &[shipped]).await;
    let queries = "outbox WHERE event_type = 'orders.order-shipped' AND status = 'claimed'";
    until("the last connection is taken", async || {
        added().await > 7 && database.count(queries).await == 1 && holders() > 6
    })
    .await;
    table.record(TRANSACTIONS, holders() - 1);
    append(&database.db, &placed_many(200)).await;
    barrier.is_open.send_replace(true);
    until("the backlog is through", async || added().await > 0 && unfinished(database).await == 0).await;
    table.record(PEAK, peak.get());
    until("the pools have shrunk", async || {
        append(&database.db, &[placed(1)]).await;
        until("the event is handled", async || unfinished(database).await == 0).await;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        table.accepts(LIGHT, added().await)
    })
    .await;
    table.record(LIGHT, added().await);
    relay.shutdown().await.unwrap();
    until("the server has ended the sessions", async || table.accepts(STOPPED, added().await)).await;
    table.record(STOPPED, added().await);
}

async fn unfinished(database: &TestDatabase) -> i64 {
    database.count("outbox WHERE status <> 'dispatched'").await
}

/// The sessions that belong neither to the test nor to the application's pool.
async fn sessions_beside(database: &TestDatabase, db: &DatabaseConnection) -> usize {
    let sessions = database.other_sessions().await;
    let of_application = match db.get_database_backend() {
        DbBackend::Postgres => db.get_postgres_connection_pool().size(),
        _ => db.get_mysql_connection_pool().size(),
    };
    usize::try_from(sessions - i64::from(of_application)).unwrap_or(0)
}

/// The application's pool has one connection, as by default in SeaORM.
async fn added_on_sqlite(database: &TestDatabase) -> usize {
    let opened = Arc::new(AtomicUsize::new(0));
    let counted = opened.clone();
    let options = SqlitePoolOptions::new().max_connections(1).after_connect(move |_, _| {
        counted.fetch_add(1, SeqCst);
        Box::pin(async { Ok(()) })
    });
    let db = DatabaseConnection::from(options.connect(&database.url).await.unwrap());
    append(&db, &placed_many(200)).await;
    let book = async |_: OrderPlaced, tx: Tx| tx.begin().await.map(drop).map_err(HandlerError::from);
    let relay = start_with(&db, |router| router.on("costs.book", book)).await.unwrap();
    until("the backlog is through", async || unfinished(database).await == 0).await;
    relay.shutdown().await.unwrap();
    opened.load(SeqCst) - 1
}
