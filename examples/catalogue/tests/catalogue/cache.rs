use super::replica::Site;
use catalogue::{
    database::create_tables,
    live::{Cache, KEPT_CHANGES, MAX_AGE, Update, record},
};
use futures_util::{
    FutureExt, StreamExt,
    future::{join_all, maybe_done},
};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use outbox_seaorm::OutboxTransaction;
use outbox_tests::{
    database::{TestDatabase, connect},
    for_each_empty_database,
    log::Log,
    statements::Statements,
    wait::{TIMEOUT, until},
    wire::Wire,
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseTransaction, DbBackend, TransactionTrait};
use std::{cell::Cell, pin::pin, time::Instant};

for_each_empty_database! {
    a_replica_misses_no_change_that_commits_late on [postgres, mysql], // SQLite has one writer.
    a_replica_or_a_browser_behind_the_pruned_changes_reloads,
    a_silent_connection_stops_neither_the_polls_nor_the_loads on [postgres, mysql],
    entries_expire_while_no_poll_succeeds_and_requests_share_a_load on [sqlite],
    entries_stay_while_polls_succeed on [sqlite],
    a_poll_from_before_a_freeze_does_not_keep_entries on [sqlite],
    a_failed_load_is_not_cached on [sqlite],
    more_reads_than_the_pool_can_load_delay_no_poll_and_refill_the_cache on [postgres],
    browsers_keep_their_streams_while_a_load_times_out on [postgres],
    a_row_that_cannot_be_loaded_does_not_hold_up_a_stream on [sqlite],
    a_load_finishes_after_its_browser_has_gone on [mysql],
    the_stream_asks_proxies_not_to_buffer_it on [sqlite],
}

/// Returns a cache that has the products 1 and 2, and then renames both without an event.
async fn stale_cache(database: &TestDatabase) -> Cache {
    create_tables(&database.db, 3).await.unwrap();
    let cache = Cache::new(database.db.clone()).await.unwrap();
    assert_eq!(are_renamed(&cache).await, [false, false]);
    database.db.execute_unprepared("UPDATE products SET name = 'new'").await.unwrap();
    cache
}

async fn are_renamed(cache: &Cache) -> [bool; 2] {
    let is_renamed = async |id| cache.get(id).await.unwrap().unwrap().product.name == "new";
    [is_renamed(1).await, is_renamed(2).await]
}

async fn commit_changes(database: &TestDatabase, products: Vec<Option<i32>>) {
    OutboxTransaction::run(&database.db, async |tx| record(tx, products).await).await.unwrap();
}

async fn a_replica_misses_no_change_that_commits_late(database: &TestDatabase) {
    let cache = stale_cache(database).await;
    let slow = OutboxTransaction::begin(&database.db).await.unwrap();
    record(&slow, vec![Some(1)]).await.unwrap();
    let is_committed = Cell::new(false);
    let fast = async {
        commit_changes(database, vec![Some(2)]).await;
        is_committed.set(true);
    };
    let poll_in_between = async {
        until("the second has ended or waits", async || {
            is_committed.get() || database.waiting_sessions().await > 0
        })
        .await;
        cache.poll().await.unwrap();
        slow.commit().await.unwrap();
    };
    tokio::join!(fast, poll_in_between);
    cache.poll().await.unwrap();
    assert_eq!(are_renamed(&cache).await, [true, true]);
}

async fn a_replica_or_a_browser_behind_the_pruned_changes_reloads(database: &TestDatabase) {
    let behind = stale_cache(database).await;
    let current = Cache::new(database.db.clone()).await.unwrap();
    commit_changes(database, vec![Some(1)]).await;
    current.poll().await.unwrap();
    let first = pin!(current.clone().updates(0)).next().await;
    assert!(matches!(first, Some(Update::Product { number: 1, id: 1, card: Some(_) })), "{first:?}");
    for _ in 0..3 {
        commit_changes(database, vec![Some(3); usize::from(KEPT_CHANGES / 2)]).await;
        current.poll().await.unwrap();
    }
    assert_eq!(database.count("changes").await, i64::from(KEPT_CHANGES) + 1);
    behind.poll().await.unwrap();
    assert_eq!((are_renamed(&behind).await, behind.position()), ([true, true], current.position()));

    for cache in [behind, current.clone()] {
        let updates: Vec<_> = cache.updates(1).collect().await;
        assert!(matches!(updates[..], [Update::Reload]), "{updates:?}");
    }
    let last = pin!(current.clone().updates(current.position() - 1)).next().await;
    assert!(matches!(last, Some(Update::Product { id: 3, .. })), "{last:?}");
}

/// Returns a cache that has product 1, and whose only connection has fallen silent, as in a failover.
async fn silenced_cache(database: &TestDatabase) -> Cache {
    let wire = Wire::before(&database.url).await;
    let mut options = ConnectOptions::new(&wire.url);
    // Without the pool's ping, the silence always meets a query.
    options.test_before_acquire(false).sqlx_logging(false);
    let db = Database::connect(options).await.unwrap();
    let cache = Cache::new(db.clone()).await.unwrap();
    cache.get(1).await.unwrap();
    until("the pool has its connections back", async || {
        if db.get_database_backend() == DbBackend::MySql {
            let pool = db.get_mysql_connection_pool();
            u32::try_from(pool.num_idle()) == Ok(pool.size())
        } else {
            let pool = db.get_postgres_connection_pool();
            u32::try_from(pool.num_idle()) == Ok(pool.size())
        }
    })
    .await;
    wire.silence();
    cache
}

async fn a_silent_connection_stops_neither_the_polls_nor_the_loads(database: &TestDatabase) {
    let log = Log::of_all_threads();
    create_tables(&database.db, 3).await.unwrap();
    let (polling, loading) = (silenced_cache(database).await, silenced_cache(database).await);
    database.db.execute_unprepared("UPDATE products SET name = 'new'").await.unwrap();
    commit_changes(database, vec![Some(1)]).await;

    let follower = tokio::spawn(polling.clone().follow());
    assert!(loading.get(2).await.is_err());
    until("a poll succeeds", async || polling.position() == 1).await;
    assert!(log.text().contains("WARN catalogue::live"), "{}", log.text());
    for cache in [polling, loading] {
        until("a load succeeds", async || cache.get(2).await.is_ok()).await;
        assert_eq!(are_renamed(&cache).await, [true, true]);
    }
    follower.abort();
}

/// Returns a cache that has product 1, and its later statements.
async fn observed_cache(database: &TestDatabase) -> (Cache, Statements) {
    create_tables(&database.db, 3).await.unwrap();
    let mut db = database.db.clone();
    let statements = Statements::listen(&mut db);
    let cache = Cache::new(db).await.unwrap();
    cache.get(1).await.unwrap();
    statements.take();
    (cache, statements)
}

async fn entries_expire_while_no_poll_succeeds_and_requests_share_a_load(database: &TestDatabase) {
    let (cache, statements) = observed_cache(database).await;
    database.db.execute_unprepared("UPDATE products SET name = 'new'").await.unwrap();
    until("the entry has expired", async || {
        statements.take();
        let cards = join_all((0..50).map(|_| cache.get(1))).await;
        cards.into_iter().all(|card| card.unwrap().unwrap().product.name == "new")
    })
    .await;
    let loads = statements.take().len();
    assert!(loads < 5, "{loads} loads for 50 requests");
}

async fn entries_stay_while_polls_succeed(database: &TestDatabase) {
    let polling = stale_cache(database).await;
    let later = Cache::new(database.db.clone()).await.unwrap();
    later.get(1).await.unwrap();
    database.db.execute_unprepared("UPDATE products SET name = 'newer'").await.unwrap();
    until("a younger entry has expired", async || !are_renamed(&later).await[0]).await;
    let started = Instant::now();
    polling.poll().await.unwrap();
    let name = polling.get(1).await.unwrap().unwrap().product.name;
    // A busy machine can delay the request until the poll is too old.
    assert!(name != "newer" || started.elapsed() >= MAX_AGE);
}

async fn a_poll_from_before_a_freeze_does_not_keep_entries(database: &TestDatabase) {
    let (frozen, statements) = observed_cache(database).await;
    let mut poll = pin!(maybe_done(async { frozen.poll().await.unwrap() }));
    poll.as_mut().now_or_never();
    until("the poll has its answer", async || !statements.take().is_empty()).await;
    let running = Cache::new(database.db.clone()).await.unwrap();
    assert_eq!(are_renamed(&running).await, [false, false]);
    database.db.execute_unprepared("UPDATE products SET name = 'new'").await.unwrap();
    until("younger entries have expired", async || are_renamed(&running).await == [true, true]).await;
    poll.await;
    assert_eq!(are_renamed(&frozen).await, [true, true]);
}

async fn a_failed_load_is_not_cached(database: &TestDatabase) {
    let (cache, _) = observed_cache(database).await;
    database.db.execute_unprepared("ALTER TABLE brands RENAME TO unreachable").await.unwrap();
    cache.get(2).await.unwrap_err();
    database.db.execute_unprepared("ALTER TABLE unreachable RENAME TO brands").await.unwrap();
    cache.poll().await.unwrap();
    assert!(cache.get(2).await.unwrap().is_some());
}

/// Returns an empty cache on a pool of the default size, its statements, and a transaction that stalls all loads.
async fn stalled_cache(database: &TestDatabase) -> (Cache, Statements, DatabaseTransaction) {
    create_tables(&database.db, 200).await.unwrap();
    let mut db = connect(&database.url, 10).await;
    let statements = Statements::listen(&mut db);
    let cache = Cache::new(db).await.unwrap();
    let lock = database.connect().await.begin().await.unwrap();
    lock.execute_unprepared("LOCK TABLE products").await.unwrap();
    (cache, statements, lock)
}

fn count_loads(statements: &Statements) -> usize {
    statements.take().iter().filter(|sql| sql.contains("\"products\"")).count()
}

async fn more_reads_than_the_pool_can_load_delay_no_poll_and_refill_the_cache(database: &TestDatabase) {
    let (cache, statements, lock) = stalled_cache(database).await;
    let read_all = async || join_all((1..=200).map(|id| cache.get(id))).await;
    let poll = async {
        until("loads wait", async || database.waiting_sessions().await > 0).await;
        cache.poll().await.expect("the poll doesn't wait behind the loads");
    };
    assert!(tokio::join!(read_all(), poll).0.iter().all(Result::is_err));
    lock.rollback().await.unwrap();

    until("all reads are served", async || read_all().await.iter().all(Result::is_ok)).await;
    // The requests that have timed out have left no loads behind, except those that had begun.
    let loads = count_loads(&statements);
    assert!((200..=220).contains(&loads), "{loads} loads of 200 products");
}

async fn browsers_keep_their_streams_while_a_load_times_out(database: &TestDatabase) {
    let (cache, statements, lock) = stalled_cache(database).await;
    commit_changes(database, vec![Some(1)]).await;
    cache.poll().await.unwrap();
    let browsers = join_all((0..200).map(async |_| pin!(cache.clone().updates(0)).next().await));
    let outage = async {
        until("the load waits", async || database.waiting_sessions().await > 0).await;
        cache.get(1).await.unwrap_err();
        lock.rollback().await.unwrap();
    };
    let (updates, ()) = tokio::join!(browsers, outage);
    let reloads =
        updates.iter().filter(|update| !matches!(update, Some(Update::Product { card: Some(_), .. })));
    assert_eq!(reloads.count(), 0, "browsers that query the list again");
    let loads = count_loads(&statements);
    assert!(loads <= 3, "{loads} loads for 200 browsers");
}

async fn a_row_that_cannot_be_loaded_does_not_hold_up_a_stream(database: &TestDatabase) {
    let (cache, _) = observed_cache(database).await;
    database.db.execute_unprepared("UPDATE products SET price = 'text' WHERE id = 2").await.unwrap();
    commit_changes(database, vec![Some(2)]).await;
    cache.poll().await.unwrap();
    let updates = tokio::time::timeout(TIMEOUT, cache.updates(0).collect::<Vec<_>>()).await.unwrap();
    assert!(matches!(updates[..], [Update::Reload]), "{updates:?}");
}

async fn a_load_finishes_after_its_browser_has_gone(database: &TestDatabase) {
    let (cache, statements) = observed_cache(database).await;
    commit_changes(database, vec![Some(2)]).await;
    cache.poll().await.unwrap();
    statements.take();
    let migration = connect(&database.url, 1).await;
    migration.execute_unprepared("LOCK TABLES products WRITE").await.unwrap();
    assert!(pin!(cache.updates(0)).next().now_or_never().is_none());
    migration.close().await.unwrap();
    until("the query has its answer", async || statements.take().concat().contains("`products`")).await;
}

async fn the_stream_asks_proxies_not_to_buffer_it(database: &TestDatabase) {
    let site = Site::with_old_products(database, 0).await;
    let replica = site.start(false).await;
    let client = Client::builder(TokioExecutor::new()).build_http::<String>();
    let response = client.get(format!("{}/changes?after=0", replica.url).parse().unwrap()).await.unwrap();
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    assert_eq!(response.headers()["x-accel-buffering"], "no");
    drop(replica);
    site.close().await;
}
