//! The current build takes over from the releases in `tests/upgrades/releases/list`.

use super::{
    history::releases,
    released_tables::Record,
    service::{CURRENT, FORMAT_2, ROOT, Site, home, last_release},
    tables::assert_same,
};
use outbox_seaorm::migration::migrations_of;
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_empty_database,
};
use sea_orm_migration::{MigrationTrait, MigratorTrait};
use std::{fs, path::Path};

for_each_empty_database! {
    #[ignore = "needs the relay of a release"]
    exactly_the_owed_handlers_run_after_a_release_was_stopped,
    the_committed_data_of_each_release_keeps_its_meaning,
    #[ignore = "needs the relay of a release"]
    a_release_saves_and_relays_beside_the_current_build,
    upgraded_tables_are_like_new_ones,
    a_migrator_with_pinned_formats_starts_after_a_later_migration,
}

async fn exactly_the_owed_handlers_run_after_a_release_was_stopped(database: &TestDatabase) {
    let release = last_release();
    let site = Site::new(database, &format!("r{release}_")).await;
    site.run(release, "migrator").await.success();
    site.run(release, "history").await.success();
    let outbox = site.table("outbox");
    let deleted = site.texts(&format!("SELECT concat(MAX(id) + 1) FROM {outbox}")).await.remove(0);
    site.run(CURRENT, "migrator").await.success();
    site.assert_takeover().await;
    assert_eq!(database.count(&format!("{outbox} WHERE id = {deleted}")).await, 0, "an id was used again");
}

/// Unlike a service that is built today, this data doesn't change with our dependencies.
async fn the_committed_data_of_each_release_keeps_its_meaning(database: &TestDatabase) {
    for release in releases() {
        Site::freeze(release, database, "history", "data").await;
        let site = Site::of(release, database, &format!("r{release}_")).await;
        site.migrate().await;
        site.assert_takeover().await;
    }
}

async fn a_release_saves_and_relays_beside_the_current_build(database: &TestDatabase) {
    let release = last_release();
    let site = Site::of(release, database, &format!("r{release}_")).await;
    let mut old = site.serve(release);
    site.migrate().await;
    let mut new = site.serve(CURRENT);
    site.assert_owed_calls().await;

    // Both save events of the same keys, until each relay has handled some.
    let (keys, mut saved) = (["a", "b", "c"], 0);
    while saved < 20 || database.count("(SELECT DISTINCT relay FROM calls) AS relays").await < 2 {
        assert!(saved < 2_000, "one relay handles nothing");
        for key in keys {
            if saved % 2 == 0 { &mut old } else { &mut new }.save(&format!("{key}/{saved}")).await;
        }
        saved += 1;
    }
    new.stop().await;
    site.run(release, "migrate").await.success();
    site.until_live(1).await;
    old.stop().await;
    let calls =
        |key| (0..saved).map(|n| format!("book {key}/{n}, mail {key}/{n}")).collect::<Vec<_>>().join(", ");
    assert_eq!(site.calls().await, keys.map(calls));
}

async fn upgraded_tables_are_like_new_ones(database: &TestDatabase) {
    let new = Site::new(database, "fresh_").await;
    new.migrate().await;
    let expected = new.shape().await;
    for (index, release) in releases().enumerate() {
        let site = Site::of(release, database, &format!("r{release}_")).await;
        // SQLite describes a whole table in one text, which grows with a new column.
        if index > 0 && database.backend != Backend::Sqlite {
            let lost: Vec<_> =
                site.shape().await.into_iter().filter(|line| !expected.contains(line)).collect();
            assert_eq!(lost, [""; 0], "{release} needs these");
        }
        site.migrate().await;
        assert_same(&site.shape().await, &expected, release);
    }
}

/// Follows the advice of `docs/deploys.md`.
async fn a_migrator_with_pinned_formats_starts_after_a_later_migration(database: &TestDatabase) {
    struct Pinned;
    impl MigratorTrait for Pinned {
        fn migrations() -> Vec<Box<dyn MigrationTrait>> {
            migrations_of(2..=2, outbox_seaorm::TableNames::new())
        }
    }
    let site = Site::new(database, "").await;
    site.migrate_like(FORMAT_2, Record::Migrator).await.unwrap();
    Pinned::up(&database.db, None).await.unwrap();
    site.migrate().await;
    Pinned::up(&database.db, None).await.unwrap();

    // A `Migrator` with all formats records names that the pinned one refuses.
    site.run(CURRENT, "migrator").await.success();
    assert!(Pinned::up(&database.db, None).await.unwrap_err().to_string().contains("is missing"));
}

#[test]
#[ignore = "needs the source of a release"]
fn released_migrations_are_not_edited() {
    let release = last_release();
    let source = home(release).join("source");
    let (mut paths, mut compared) = (vec![source.join("outbox-seaorm/src/migration/sql")], 0);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let file = path.strip_prefix(&source).unwrap();
        let is_same = fs::read(Path::new(ROOT).join(file)).ok() == fs::read(&path).ok();
        assert!(is_same, "{} was released in {release}; restore it and add a migration", file.display());
        compared += 1;
    }
    assert!(compared >= 3);
}
