use outbox_core::{Batch, HandlerError, MessageContext, Relay, Router, RouterBuilder, State};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx};
use outbox_tests::{
    database::{TestDatabase, connect},
    events::{OrderPlaced, placed},
    for_each_database, for_each_server,
    proxy::Proxy,
    running::Running,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::SeqCst},
};

for_each_database! {
    the_commit_of_a_healthy_batch_is_its_mark,
    a_batch_beside_another_direct_call_stores_its_progress,
    a_batch_that_has_committed_by_itself_is_not_repeated,
    a_batch_is_rolled_back_if_one_of_its_rows_has_lost_its_lease,
    a_call_that_was_let_go_commits_to_its_deliveries,
    a_call_whose_row_goes_during_a_deferred_check_commits on [postgres],
}

for_each_server!(
    a_batch_whose_commit_has_no_answer_counts_once,
    a_transaction_that_began_before_its_row_went_commits
);

#[derive(Clone, Copy)]
enum Mistake {
    None,
    Commits,
    LosesLease,
}

/// Books each event with its fencing token, which is 1 only in a direct call.
async fn book(batch: Batch<OrderPlaced>, State(mistake): State<Mistake>, tx: Tx) -> Result<(), HandlerError> {
    let is_direct = batch[0].1.fencing_token() == 1;
    let row = |(event, message): &(OrderPlaced, MessageContext)| {
        format!("({}, {})", event.order_id, message.fencing_token())
    };
    let rows: Vec<_> = batch.iter().map(row).collect();
    let tx = tx.begin().await?;
    tx.execute_unprepared(&format!("INSERT INTO booked VALUES {}", rows.join(", "))).await?;
    match mistake {
        Mistake::Commits => _ = tx.execute_unprepared("COMMIT").await?,
        // It is undone with the rest.
        Mistake::LosesLease if is_direct && batch.len() > 1 => {
            let first = format!("payload_bytes = {}", batch[0].1.payload().len());
            tx.execute_unprepared(&format!("UPDATE outbox SET lease_token = message_id WHERE {first}"))
                .await?;
        }
        _ => {}
    }
    Ok(())
}

/// Runs a new relay until the events are dispatched, and no delivery can be called.
async fn deliver(database: &TestDatabase, orders: &[i32], mistake: Mistake, router: RouterBuilder) {
    deliver_on(database, &database.db, orders, router.state(mistake)).await;
}

/// The same with another pool for the handler.
async fn deliver_on(
    database: &TestDatabase,
    pool: &DatabaseConnection,
    orders: &[i32],
    router: RouterBuilder,
) {
    for sql in [
        "CREATE TABLE IF NOT EXISTS booked (number INT, token INT)",
        "DELETE FROM booked",
        "DELETE FROM outbox",
    ] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    append(
        &database.db,
        &orders.iter().map(|order| placed(*order).with_ordering_key("one")).collect::<Vec<_>>(),
    )
    .await;
    let router = router.state(HandlerPool::new(pool.clone()));
    let router = router.on_batch("ledger.book", 10, book).build().unwrap();
    let running = Running::start(Relay::new(SeaOrmStore::new(database.db.clone()), router));
    until("all are dispatched", async || database.count("outbox WHERE status <> 'dispatched'").await == 0)
        .await;
    let is_over = async || {
        database.count("outbox_deliveries WHERE status <> 'dispatched'").await == 0
            || database.count("outbox_deliveries WHERE status = 'dead'").await > 0
    };
    until("the deliveries have ended", is_over).await;
    running.stop().await;
}

async fn assert_booked_once(database: &TestDatabase, events: i64) {
    let numbers = database.count("(SELECT DISTINCT number FROM booked) AS b").await;
    assert_eq!((database.count("booked").await, numbers), (events, events));
}

/// On a slow machine, a direct call can begin too late. So it is repeated with new events until they needed no deliveries.
async fn until_direct_calls_suffice(database: &TestDatabase, router: impl Fn() -> RouterBuilder) {
    let suffice = async || {
        deliver(database, &(0..25).collect::<Vec<_>>(), Mistake::None, router()).await;
        assert_booked_once(database, 25).await;
        database.count("booked WHERE token = 1").await == 25
    };
    until("direct calls book all events", suffice).await;
}

async fn the_commit_of_a_healthy_batch_is_its_mark(database: &TestDatabase) {
    until_direct_calls_suffice(database, Router::builder).await;
    let marked =
        "claims = 1 AND handler_progress IS NULL AND finished_at IS NOT NULL AND lease_token IS NULL";
    assert_eq!(database.count(&format!("outbox WHERE {marked}")).await, 25);
}

async fn a_batch_beside_another_direct_call_stores_its_progress(database: &TestDatabase) {
    let accept = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    until_direct_calls_suffice(database, || {
        Router::builder().on("mail.send", accept).independent("mail.send")
    })
    .await;
    assert_eq!(database.count("outbox WHERE handler_progress IS NOT NULL").await, 25);
}

async fn a_batch_that_has_committed_by_itself_is_not_repeated(database: &TestDatabase) {
    deliver(database, &[1, 2], Mistake::Commits, Router::builder()).await;
    assert_booked_once(database, 2).await;
    assert_eq!(
        database.count("outbox_deliveries WHERE status = 'dead' AND error_class = 'uncertain'").await,
        1
    );
    let history = "outbox_delivery_attempts WHERE error_class = 'uncertain' AND handler_id = 'ledger.book'";
    assert_eq!(database.count(history).await, 1);
}

/// The first event has a shorter payload, by which the handler finds its row.
async fn a_batch_is_rolled_back_if_one_of_its_rows_has_lost_its_lease(database: &TestDatabase) {
    deliver(database, &[1, 20, 30], Mistake::LosesLease, Router::builder()).await;
    assert_booked_once(database, 3).await;
}

/// Only the handler's pool goes through the proxy, so the first COMMIT there belongs to a direct call. On a slow machine that call can
/// begin too late, and then the test repeats it with new events.
async fn a_batch_whose_commit_has_no_answer_counts_once(database: &TestDatabase) {
    let proxy = Proxy::before(&database.url).await;
    let pool = connect(&proxy.url, 2).await;
    let accept = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    // The commit is the mark, or stores only the progress.
    let routers: [&dyn Fn() -> RouterBuilder; 2] =
        [&Router::builder, &|| Router::builder().on("mail.send", accept).independent("mail.send")];
    for router in routers {
        let has_hit_a_direct_call = async || {
            proxy.lose_the_next_commits_answer();
            deliver_on(database, &pool, &(0..15).collect::<Vec<_>>(), router().state(Mistake::None)).await;
            assert_booked_once(database, 15).await;
            database.count("booked WHERE token = 1").await > 0
        };
        until("a direct call has lost its answer", has_hit_a_direct_call).await;
    }
}

/// Where a call waits until its rows have gone.
#[derive(Clone, Copy, PartialEq)]
enum Waits {
    BeforeItsTransaction,
    InItsTransaction,
    /// In a deferred trigger on the table `booked`, which the test has created.
    AfterItsEnd,
}

/// Runs a handler of single events or of batches, whose first call ends only when its rows have gone. Returns how many events
/// the handler was called with.
async fn let_go(database: &TestDatabase, batch_size: Option<usize>, waits: Waits) -> u32 {
    for sql in [
        "CREATE TABLE IF NOT EXISTS booked (number INT, token INT)",
        "DELETE FROM booked",
        "DELETE FROM outbox",
    ] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    append(&database.db, &[1, 2, 3].map(|order| placed(order).with_ordering_key("one"))).await;
    let (called, db) = (Arc::<AtomicU32>::default(), database.db.clone());
    let counted = called.clone();
    let book = move |orders: Vec<i32>, tx: Tx| {
        let (called, db) = (counted.clone(), db.clone());
        async move {
            called.fetch_add(u32::try_from(orders.len()).unwrap(), SeqCst);
            if waits == Waits::InItsTransaction {
                tx.begin().await?.execute_unprepared("SELECT * FROM outbox_deliveries").await?;
            }
            let claimed = Statement::from_string(
                db.get_database_backend(),
                "SELECT id FROM outbox WHERE status = 'claimed'",
            );
            let may_end = async || {
                waits == Waits::AfterItsEnd || db.query_one_raw(claimed.clone()).await.unwrap().is_none()
            };
            until("the rows have gone", may_end).await;
            for order in orders {
                tx.begin()
                    .await?
                    .execute_unprepared(&format!("INSERT INTO booked VALUES ({order}, 0)"))
                    .await?;
            }
            Ok::<_, HandlerError>(())
        }
    };
    let mut router = Router::builder().state(HandlerPool::new(database.db.clone()));
    if waits == Waits::AfterItsEnd {
        // Otherwise the commit of a batch would be the mark, for which the rows wait.
        router =
            router.on("mail.send", async |_: OrderPlaced| Ok::<_, HandlerError>(())).independent("mail.*");
    }
    let router = match batch_size {
        Some(size) => router.on_batch("ledger.book", size, move |batch: Batch<OrderPlaced>, tx: Tx| {
            book(batch.events().map(|event| event.order_id).collect(), tx)
        }),
        None => router
            .on("ledger.book", move |event: OrderPlaced, tx: Tx| book(vec![event.order_id], tx))
            .independent("*"),
    };
    let running = Running::start(Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap()));
    until("all are booked", async || database.count("booked").await == 3).await;
    running.stop().await;
    assert_eq!(database.count("outbox_deliveries").await, 0);
    called.load(SeqCst)
}

async fn a_call_that_was_let_go_commits_to_its_deliveries(database: &TestDatabase) {
    for batch_size in [None, Some(2)] {
        assert_eq!(let_go(database, batch_size, Waits::BeforeItsTransaction).await, 3);
    }
}

async fn a_call_whose_row_goes_during_a_deferred_check_commits(database: &TestDatabase) {
    let check = "CREATE TABLE booked (number INT, token INT);
        CREATE FUNCTION wait_for_marks() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            WHILE EXISTS (SELECT FROM outbox WHERE status = 'claimed') LOOP PERFORM pg_sleep(0.02); END LOOP;
            RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON booked INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait_for_marks()";
    database.db.execute_unprepared(check).await.unwrap();
    for batch_size in [None, Some(2)] {
        assert_eq!(let_go(database, batch_size, Waits::AfterItsEnd).await, 3);
    }
}

/// On SQLite, the transaction would keep the mark from being written.
async fn a_transaction_that_began_before_its_row_went_commits(database: &TestDatabase) {
    assert_eq!(let_go(database, Some(2), Waits::InItsTransaction).await, 3);
}
