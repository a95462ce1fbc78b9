use catalogue::{
    database::create_tables,
    live::{Cache, KEPT_CHANGES, Update, record},
};
use futures_util::StreamExt;
use outbox_seaorm::OutboxTransaction;
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};
use sea_orm::ConnectionTrait;
use std::{cell::Cell, pin::pin};

for_each_empty_database! {
    a_replica_misses_no_change_that_commits_late on [postgres, mysql], // SQLite has one writer.
    a_replica_or_a_browser_behind_the_pruned_changes_reloads,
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
    assert_eq!(are_renamed(&behind).await, [false, false]);
    behind.poll().await.unwrap();
    assert_eq!((are_renamed(&behind).await, behind.position()), ([true, true], current.position()));

    for cache in [behind, current.clone()] {
        let updates: Vec<_> = cache.updates(1).collect().await;
        assert!(matches!(updates[..], [Update::Reload]), "{updates:?}");
    }
    let last = pin!(current.clone().updates(current.position() - 1)).next().await;
    assert!(matches!(last, Some(Update::Product { id: 3, .. })), "{last:?}");
}
