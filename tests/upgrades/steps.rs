//! The records of steps, for every release from 0.2.0 on. `tests/upgrades/programs/steps.rs` writes them.

use super::{
    history::releases_from,
    service::{CURRENT, Site},
};
use outbox_tests::{database::TestDatabase, for_each_empty_database};

for_each_empty_database! {
    the_committed_data_of_steps_repeats_no_call,
}

const FOLDER: &str = "data/steps";

async fn the_committed_data_of_steps_repeats_no_call(database: &TestDatabase) {
    for release in releases_from("b115b4b") {
        Site::freeze(release, database, "history-of-steps", FOLDER).await;
        let site = Site::new(database, &format!("r{release}_")).await;
        site.create(release).await;
        site.load_from(release, FOLDER).await;
        site.migrate().await;
        site.execute("DELETE FROM calls").await;
        let service = site.start(CURRENT, "serve-steps");
        site.until_live(0).await;
        service.stop().await;
        assert_eq!(site.calls().await, ["found asking/1", "charged stored/1"], "{release}");
        let uncertain =
            format!("{} WHERE status = 'dead' AND error_class = 'uncertain'", site.table("outbox"));
        assert_eq!(database.count(&uncertain).await, 1, "{release}");
    }
}
