use super::{replica::Site, unfinished, until_drained};
use catalogue::{
    index::{Document, Index},
    products::product,
    search::PAGE_SIZE,
};
use outbox_seaorm::OutboxTransaction;
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};
use sea_orm::{ConnectionTrait, Set};
use serde_json::json;
use std::cell::Cell;

for_each_empty_database! {
    a_rebuild_queues_about_one_page_shows_its_progress_and_resumes_after_a_kill,
    a_scan_does_not_deadlock_a_request_that_saves_two_rows on [postgres, mysql], // SQLite has one writer.
    a_rebuild_replaces_one_that_has_passed_a_changed_row on [postgres, mysql], // A lock of one row holds the scan.
    a_search_takes_any_text_as_words on [sqlite],
}

async fn a_rebuild_queues_about_one_page_shows_its_progress_and_resumes_after_a_kill(
    database: &TestDatabase,
) {
    let site = Site::with_old_products(database, 700).await;
    let (first, second) = (site.start(true).await, site.start(false).await);
    // A live change waits at most for the events before it.
    let (longest_queue, indexed) = (Cell::new(0), Cell::new(0));
    until("a part is indexed", async || {
        longest_queue.set(longest_queue.get().max(unfinished(database).await));
        let progress = second.get("/rebuild").await;
        assert!(indexed.replace(progress["indexed"].as_u64().unwrap()) <= indexed.get(), "{progress}");
        indexed.get() >= 3 * PAGE_SIZE
    })
    .await;
    assert!(longest_queue.get().unsigned_abs() <= 2 * PAGE_SIZE, "{}", longest_queue.get());
    site.kill(first).await;
    site.kill(second).await;

    let (first, second) = (site.start(true).await, site.start(false).await);
    until_drained(database).await;
    site.assert_index_equals_tables().await;
    assert_eq!(second.get("/rebuild").await, json!({ "indexed": 700, "total": 700, "is_finished": true }));
    let scans = database.count("outbox WHERE event_type = 'search.scan-requested'").await;
    assert_eq!(scans, 8, "no page is requested twice");
    drop((first, second));
    site.close().await;
}

async fn a_scan_does_not_deadlock_a_request_that_saves_two_rows(database: &TestDatabase) {
    let site = Site::with_old_products(database, 30).await;
    outbox_seaorm::migrate(&database.db).await.unwrap();
    let rename = |id| product::ActiveModel { id: Set(id), name: Set("new".into()), ..Default::default() };
    let request = OutboxTransaction::begin(&database.db).await.unwrap();
    rename(25).update(&request).await.unwrap();
    let replica = site.start(true).await;
    until("the scan waits for the request", async || database.waiting_sessions().await > 0).await;
    rename(5).update(&request).await.unwrap();
    request.commit().await.unwrap();
    until_drained(database).await;
    assert_eq!(database.count("outbox_delivery_attempts").await, 0, "the scan hasn't failed either");
    site.assert_index_equals_tables().await;

    // A second rebuild repairs a change that had no event.
    database.db.execute_unprepared("UPDATE products SET name = 'by SQL' WHERE id = 7").await.unwrap();
    replica.change("ann", "POST /rebuild", json!(null)).await;
    until_drained(database).await;
    site.assert_index_equals_tables().await;
    drop(replica);
    site.close().await;
}

async fn a_rebuild_replaces_one_that_has_passed_a_changed_row(database: &TestDatabase) {
    let site = Site::with_old_products(database, 250).await;
    outbox_seaorm::migrate(&database.db).await.unwrap();
    let request = OutboxTransaction::begin(&database.db).await.unwrap();
    product::ActiveModel { id: Set(150), name: Set("new".into()), ..Default::default() }
        .update(&request)
        .await
        .unwrap();
    let replica = site.start(true).await;
    until("the first page is indexed", async || {
        database.count("outbox WHERE event_type = 'search.product-outdated'").await == 149
            && unfinished(database).await == 1
    })
    .await;
    database.db.execute_unprepared("UPDATE products SET name = 'by SQL' WHERE id = 7").await.unwrap();
    replica.change("ann", "POST /rebuild", json!(null)).await;
    request.commit().await.unwrap();
    until_drained(database).await;
    site.assert_index_equals_tables().await;
    assert_eq!(replica.get("/rebuild").await["is_finished"], true);
    assert_eq!(database.count("search_rebuilds WHERE is_finished").await, 1, "the first scan has stopped");
    drop(replica);
    site.close().await;
}

async fn a_search_takes_any_text_as_words(database: &TestDatabase) {
    let site = Site::with_old_products(database, 0).await;
    let index = Index::open(&site.index_file).await.unwrap();
    for (id, name) in [(1, "Oak lamp"), (2, "oak OR steel"), (3, "12\" Crème pan")] {
        index.write(id, Some(Document { name: name.into(), brand: "Alder".into() })).await.unwrap();
    }
    for (text, found) in [
        ("oak", &[2, 1][..]),
        (" LAM  ald ", &[1]),
        ("oak OR steel", &[2]),
        ("oak NOT lamp", &[]),
        ("brand:alder", &[]),
        ("12\" creme", &[3]),
        ("oak\0lamp", &[1]),
        ("(oak) - lamp*", &[1]),
        ("'; DROP TABLE documents; --", &[]),
        ("\"", &[]),
        ("\u{1}", &[]),
    ] {
        assert_eq!(index.find(text, 9).await.expect(text), found, "{text}");
    }
    site.close().await;
}
