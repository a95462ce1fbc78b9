use super::{replica::Site, until_rebuilt};
use catalogue::{index::Index, search};
use outbox_tests::{database::TestDatabase, for_each_empty_database, statements::Statements, wait::until};
use sea_orm::ConnectionTrait;
use serde_json::json;

for_each_empty_database! {
    a_rejected_document_is_the_only_dead_letter_and_its_correction_is_indexed,
    old_rows_reach_the_index_in_bulk,
}

async fn a_rejected_document_is_the_only_dead_letter_and_its_correction_is_indexed(database: &TestDatabase) {
    let site = Site::with_old_products(database, 500).await;
    // FTS5 accepts any text, so an ordinary table stands for an engine with rules.
    let engine = "CREATE TABLE documents (name CHECK (name <> 'rejected'), brand)";
    site.index.execute_unprepared(engine).await.unwrap();
    database.db.execute_unprepared("UPDATE products SET name = 'rejected' WHERE id = 200").await.unwrap();
    let (first, second) = (site.start(true).await, site.start(false).await);
    let indexed = async || outbox_tests::database::count(&site.index, "documents").await.unwrap();
    let dead = "outbox_deliveries WHERE status = 'dead'";
    until("the others are indexed", async || indexed().await == 499 && database.count(dead).await > 0).await;

    second.change("ann", "PATCH /products/200", json!({ "name": "corrected" })).await;
    until("the correction is indexed", async || indexed().await == 500).await;
    site.assert_index_equals_tables().await;
    assert_eq!(database.count(dead).await, 1);
    assert_eq!(database.count(&format!("{dead} AND error_class = 'terminal'")).await, 1);
    drop((first, second));
    site.close().await;
}

async fn old_rows_reach_the_index_in_bulk(database: &TestDatabase) {
    let site = Site::with_old_products(database, 500).await;
    let mut index = Index::open(&site.index_file).await.unwrap();
    let requests = Statements::listen(&mut index.0);
    let db = catalogue::database::connect(&database.url).await.unwrap();
    let options = catalogue::options(index).router(|router| router.discover_only(["search.update-index"]));
    let relay = options.start(&db).await.unwrap();
    search::backfill().start_once(&db).await.unwrap();
    until_rebuilt(database).await;
    site.assert_index_equals_tables().await;
    let requests = requests.take().len();
    assert!(requests <= 100, "{requests} requests for 500 documents");
    relay.shutdown().await.unwrap();
    db.close().await.unwrap();
    site.close().await;
}
