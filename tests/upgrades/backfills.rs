//! Stored runs of backfills, for every release from 0.1.8 on. `tests/upgrades/programs/backfills.rs` writes them.
//!
//! The run `finished` has stored the events of all 15 rows. The run `running` has stored those of ten rows, and five of them were
//! handled.

use super::{
    history::{is_being_added, releases_from},
    service::{CURRENT, Site, last_release},
};
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};

for_each_empty_database! {
    the_committed_data_of_backfills_gives_each_row_its_event_once,
    #[ignore = "needs the relay of a release"]
    a_run_with_receivers_reaches_only_those_alongside_a_release,
}

const FOLDER: &str = "data/backfills";

/// An entity names its outbox tables at compile time, so each site needs a database of its own.
async fn with_products(database: &TestDatabase) -> Site<'_> {
    let site = Site::new(database, "").await;
    let rows: Vec<_> = (1..=15).map(|id| format!("({id})")).collect();
    site.execute("CREATE TABLE products (id INTEGER PRIMARY KEY)").await;
    site.execute(&format!("INSERT INTO products VALUES {}", rows.join(", "))).await;
    site
}

fn labels(run: &str, first: u8) -> impl Iterator<Item = String> {
    (first..=15).map(move |id| format!("{run}/{id}"))
}

fn sorted(labels: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut labels: Vec<_> = labels.into_iter().collect();
    labels.sort();
    labels
}

async fn stored_labels(site: Site<'_>) -> Vec<String> {
    let label = |payload: String| {
        let payload: serde_json::Value = serde_json::from_str(&payload).unwrap();
        payload["label"].as_str().unwrap().to_owned()
    };
    sorted(site.texts("SELECT concat(payload) FROM outbox").await.into_iter().map(label))
}

async fn the_committed_data_of_backfills_gives_each_row_its_event_once(database: &TestDatabase) {
    for release in releases_from("6f212b6") {
        if is_being_added(release) {
            with_products(database).await.write_data(release, "history-of-backfills", FOLDER).await;
        }
        let own = TestDatabase::empty(database.backend, &format!("upgrade_backfills_{release}")).await;
        let site = with_products(&own).await;
        site.create(release).await;
        site.load_from(release, FOLDER).await;
        assert_eq!(
            stored_labels(site).await,
            sorted(labels("finished", 1).chain(labels("running", 1).take(10)))
        );

        site.run(CURRENT, "finish-backfills").await.success();
        assert_eq!(stored_labels(site).await, sorted(labels("finished", 1).chain(labels("running", 1))));
        assert_eq!(sorted(site.calls_of("index").await), sorted(labels("running", 6)), "{release}");
        own.drop().await;
    }
}

async fn a_run_with_receivers_reaches_only_those_alongside_a_release(database: &TestDatabase) {
    let site = with_products(database).await;
    site.migrate().await;
    // A save returns only after the relay has started.
    let mut old = site.start(last_release(), "serve-backfill");
    old.save("before/1").await;
    let new = site.start(CURRENT, "serve-backfill-and-start-it");
    let finished = "outbox_control WHERE kind = 'backfill' AND concat(value) LIKE '%finished%'";
    until("the run has ended", async || database.count(finished).await == 1).await;
    // After a rollback, the release finishes the events.
    new.stop().await;
    site.until_live(0).await;
    old.stop().await;
    assert_eq!(sorted(site.calls_of("index").await), sorted(labels("named", 1)));
    assert_eq!(site.calls_of("announce").await, [""; 0]);
}
