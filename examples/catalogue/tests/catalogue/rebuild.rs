use super::{replica::Site, until_drained, until_rebuilt};
use catalogue::{
    index::{Document, Index},
    products::product,
};
use outbox_seaorm::OutboxTransaction;
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};
use sea_orm::{ConnectionTrait, Set};
use serde_json::json;

for_each_empty_database! {
    a_rebuild_shows_its_progress_resumes_after_a_kill_and_can_be_repeated,
    a_renamed_brand_reaches_all_pages_of_its_products,
    a_renamed_brand_does_not_deadlock_a_request_that_saves_two_rows on [postgres, mysql], // SQLite has one writer.
    a_search_takes_any_text_as_words on [sqlite],
}

async fn a_rebuild_shows_its_progress_resumes_after_a_kill_and_can_be_repeated(database: &TestDatabase) {
    let site = Site::with_old_products(database, 1_600).await;
    drop(Index::open(&site.index_file).await.unwrap());
    // The backfill waits for the handler, and the handler for this lock.
    site.index.execute_unprepared("BEGIN IMMEDIATE").await.unwrap();
    let (first, second) = (site.start(true).await, site.start(false).await);
    until("a part is read", async || second.get("/rebuild").await["rows"].as_u64() > Some(0)).await;
    let progress = second.get("/rebuild").await;
    assert_eq!((&progress["state"], &progress["total_rows"]), (&json!("running"), &json!(1_600)));
    site.kill(first).await;
    site.kill(second).await;
    site.index.execute_unprepared("COMMIT").await.unwrap();

    let (first, second) = (site.start(true).await, site.start(false).await);
    until_rebuilt(database).await;
    site.assert_index_equals_tables().await;
    let finished = json!({ "state": "finished", "rows": 1_600, "total_rows": 1_600 });
    assert_eq!(second.get("/rebuild").await, finished);

    // A second rebuild repairs a change that had no event.
    for sql in ["DELETE FROM products WHERE id > 10", "UPDATE products SET name = 'by SQL' WHERE id = 7"] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    site.index.execute_unprepared("DELETE FROM documents WHERE rowid > 10").await.unwrap();
    second.change("ann", "POST /rebuild", json!(null)).await;
    until_rebuilt(database).await;
    site.assert_index_equals_tables().await;
    drop((first, second));
    site.close().await;
}

async fn a_renamed_brand_reaches_all_pages_of_its_products(database: &TestDatabase) {
    let site = Site::with_old_products(database, 600).await;
    database.db.execute_unprepared("UPDATE products SET brand_id = 1 WHERE id > 50").await.unwrap();
    let (first, second) = (site.start(true).await, site.start(false).await);
    until_rebuilt(database).await;
    second.change("ann", "PATCH /brands/1", json!({ "name": "Aspen" })).await;
    until_drained(database).await;
    site.assert_index_equals_tables().await;
    assert!(
        database.count("outbox WHERE event_type = 'search.brand-renamed'").await > 1,
        "one page was enough"
    );
    drop((first, second));
    site.close().await;
}

async fn a_renamed_brand_does_not_deadlock_a_request_that_saves_two_rows(database: &TestDatabase) {
    let site = Site::with_old_products(database, 30).await;
    let replica = site.start(true).await;
    until_rebuilt(database).await;
    let rename = |id| product::ActiveModel { id: Set(id), name: Set("new".into()), ..Default::default() };
    let request = OutboxTransaction::begin(&database.db).await.unwrap();
    rename(25).update(&request).await.unwrap();
    replica.change("ann", "PATCH /brands/5", json!({ "name": "Aspen" })).await;
    let pages = async || database.count("outbox WHERE event_type = 'search.brand-renamed'").await;
    until("the busy row is left to the next page", async || pages().await > 1).await;
    rename(5).update(&request).await.unwrap();
    request.commit().await.unwrap();
    until_drained(database).await;
    assert_eq!(database.count("outbox_delivery_attempts").await, 0, "the handler hasn't failed either");
    site.assert_index_equals_tables().await;
    drop(replica);
    site.close().await;
}

async fn a_search_takes_any_text_as_words(database: &TestDatabase) {
    let site = Site::with_old_products(database, 0).await;
    let index = Index::open(&site.index_file).await.unwrap();
    for (id, name) in [(1, "Oak lamp"), (2, "oak OR steel"), (3, "12\" Crème pan")] {
        index.write(vec![Document { id, name: name.into(), brand: "Alder".into() }], vec![]).await.unwrap();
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
