//! Stored occurrences of a recurring event, for every release from 0.1.4 on. `tests/upgrades/programs/schedules.rs` writes them.
//!
//! The data has the occurrence of 1 January 2090, which is due at 01:00 UTC.

use super::{
    history::releases_from,
    service::{CURRENT, Site, last_release},
};
use outbox_core::{OutboxStore, operate::HandlerSets, spi::Announcement};
use outbox_tests::{conformance::When, database::TestDatabase, for_each_empty_database};
use std::time::Duration;

for_each_empty_database! {
    the_committed_data_of_a_schedule_is_delivered_once_and_continued,
    #[ignore = "needs the relay of a release"]
    a_release_continues_a_schedule_after_a_rollback,
    #[ignore = "needs the relay of a release"]
    relays_of_a_release_and_of_this_code_deliver_each_occurrence_once_side_by_side,
    #[ignore = "needs the relay of a release"]
    a_release_repeats_no_occurrence_that_this_code_has_made_up,
}

const FOLDER: &str = "data/schedules";

impl<'a> Site<'a> {
    async fn with_occurrence(release: &str, database: &'a TestDatabase, prefix: &str) -> Self {
        let site = Self::new(database, &format!("{prefix}{release}_")).await;
        site.create(release).await;
        site.load_from(release, FOLDER).await;
        site.migrate().await;
        site
    }

    /// Runs a relay at a time in January 2090, and takes the recorded calls.
    async fn pass(self, build: &str, day_and_time: &str) -> Vec<String> {
        self.run(build, &format!("schedules-at-2090-01-{day_and_time}Z")).await.success();
        self.calls().await
    }

    /// The status and the day of each stored occurrence.
    async fn occurrences(self) -> Vec<String> {
        let sql = format!("SELECT concat_ws(' ', status, payload) FROM {} ORDER BY id", self.table("outbox"));
        let describe = |row: &String| {
            let (status, payload) = row.split_once(' ').unwrap();
            let payload: serde_json::Value = serde_json::from_str(payload).unwrap();
            format!("{status} {}", payload["label"].as_str().unwrap().trim_start_matches("nightly/2090-01-"))
        };
        self.texts(&sql).await.iter().map(describe).collect()
    }
}

async fn the_committed_data_of_a_schedule_is_delivered_once_and_continued(database: &TestDatabase) {
    for release in releases_from("a8e7781") {
        Site::freeze(release, database, "schedules-at-2090-01-01T00:00:00Z", FOLDER).await;
        let site = Site::with_occurrence(release, database, "r").await;
        assert_eq!(site.occurrences().await, ["pending 01"]);
        assert_eq!(site.pass(CURRENT, "01T00:59:59").await, [""; 0]);
        assert_eq!(site.occurrences().await, ["pending 01"]);
        assert_eq!(site.pass(CURRENT, "01T01:00:00").await, ["note nightly/2090-01-01"]);
        assert_eq!(site.pass(CURRENT, "01T01:00:30").await, [""; 0]);
        assert_eq!(site.occurrences().await, ["dispatched 01", "pending 02"]);

        // Only the release's cursor shows that the occurrence of 30 seconds ago is owed.
        let site = Site::with_occurrence(release, database, "late").await;
        site.pass(CURRENT, "02T01:00:30").await;
        assert_eq!(site.occurrences().await, ["dispatched 01", "dispatched 02", "pending 03"]);

        // Without the cursor, only the same message id keeps the occurrence from being stored again.
        let site = Site::with_occurrence(release, database, "lost").await;
        site.execute(&format!("DELETE FROM {} WHERE kind = 'schedule'", site.table("outbox_control"))).await;
        site.pass(CURRENT, "01T00:30:00").await;
        assert_eq!(site.occurrences().await, ["pending 01"]);
    }
}

async fn a_release_continues_a_schedule_after_a_rollback(database: &TestDatabase) {
    let release = last_release();
    let site = Site::with_occurrence(release, database, "r").await;
    assert_eq!(site.pass(CURRENT, "01T01:00:00").await, ["note nightly/2090-01-01"]);
    assert_eq!(site.pass(CURRENT, "01T01:00:30").await, [""; 0]);
    assert_eq!(site.pass(release, "02T01:00:00").await, ["note nightly/2090-01-02"]);
    assert_eq!(site.occurrences().await, ["dispatched 01", "dispatched 02", "pending 03"]);
}

async fn a_release_repeats_no_occurrence_that_this_code_has_made_up(database: &TestDatabase) {
    let release = last_release();
    let site = Site::with_occurrence(release, database, "r").await;
    site.pass(CURRENT, "02T09:00:00").await;
    site.pass(release, "02T09:00:01").await;
    assert_eq!(site.occurrences().await, ["dispatched 01", "dispatched 02", "pending 03"]);
    let dropped = r#""dropped":{"first":"2089-01-01T01:00:00Z","last":"2089-01-01T01:00:00Z","count":1,"at":"2090-01-02T09:00:00Z"}"#;
    let cursor = site.store().schedule_cursors().await.unwrap().remove("shop.nightly").unwrap();
    let cursor = cursor.replacen('{', &format!("{{{dropped},"), 1);
    let control = site.table("outbox_control");
    site.execute(&format!("UPDATE {control} SET value = '{cursor}' WHERE kind = 'schedule'")).await;
    site.pass(release, "05T09:00:00").await;
    for _ in 0..3 {
        site.pass(CURRENT, "06T01:00:00").await;
    }
    let expected = (1..=6).map(|day| format!("dispatched 0{day}")).chain(["pending 07".to_owned()]);
    assert_eq!(site.occurrences().await, Vec::from_iter(expected));
}

/// Announces the relay that has stored the next occurrence. A running relay does that itself, but a single pass doesn't.
async fn keep_owner_live(site: Site<'_>, now: &str) {
    let store = site.store();
    let cursor = store.schedule_cursors().await.unwrap().remove("shop.nightly").unwrap();
    let cursor: serde_json::Value = serde_json::from_str(&cursor).unwrap();
    let announcement = Announcement {
        schedules: &["shop.nightly"],
        relay: cursor["relay"].as_str().unwrap(),
        program: "clock",
        handlers: &HandlerSets::new(),
        publications: &[],
        proceed: &[],
        lasts: Duration::from_hours(48),
        is_new: true,
    };
    store.announce(&announcement).when(now.parse::<chrono::DateTime<chrono::Utc>>().unwrap()).await.unwrap();
}

/// The rules of the last two zones have changed recently, so builds can disagree about them. At each time either build comes first,
/// and then the other one, as when both run.
async fn relays_of_a_release_and_of_this_code_deliver_each_occurrence_once_side_by_side(
    database: &TestDatabase,
) {
    let release = last_release();
    for (zone, hours) in
        [("Europe/Berlin", [1, 2]), ("America/Vancouver", [9, 10]), ("Africa/Casablanca", [1, 2])]
    {
        let site =
            Site::new(database, &format!("{}_", zone.rsplit('/').next().unwrap().to_lowercase())).await;
        site.migrate().await;
        let pass = async |build, day, hour: u32| {
            let now = format!("2090-01-0{day}T{hour:02}:00:00Z");
            site.run(build, &format!("schedules-at-{now} in {zone}")).await.success();
            keep_owner_live(site, &now).await;
        };
        pass(release, 1, 0).await;
        for (day, builds) in (1..).zip([[release, CURRENT], [CURRENT, release], [release, CURRENT]]) {
            for hour in hours {
                for build in builds {
                    pass(build, day, hour).await;
                }
            }
        }
        let expected = [1, 2, 3].map(|day| format!("note nightly/2090-01-0{day}")).join(", ");
        assert_eq!(site.calls().await, [expected], "{zone}");
    }
}
