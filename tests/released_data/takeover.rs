//! The current build takes over from the releases in `tests/releases/list`.

use super::{
    released_tables::Record,
    service::{CURRENT, FORMAT_1, FORMAT_2, ROOT, Site, built_releases, home, releases},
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
    the_previous_migrator_starts_after_a_rollback,
}

async fn exactly_the_owed_handlers_run_after_a_release_was_stopped(database: &TestDatabase) {
    for release in built_releases() {
        let site = Site::new(database, &format!("r{release}_")).await;
        site.run(release, "migrator").await.success();
        site.run(release, "history").await.success();
        let outbox = site.table("outbox");
        let deleted = site.texts(&format!("SELECT concat(MAX(id) + 1) FROM {outbox}")).await.remove(0);
        site.run(CURRENT, "migrator").await.success();
        site.assert_takeover().await;
        assert_eq!(
            database.count(&format!("{outbox} WHERE id = {deleted}")).await,
            0,
            "an id was used again"
        );
        site.execute("DROP TABLE seaql_migrations").await;
    }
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
    for release in built_releases().filter(|release| *release != FORMAT_1) {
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
        let calls = |key| {
            (0..saved).map(|n| format!("book {key}/{n}, mail {key}/{n}")).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(site.calls().await, keys.map(calls));
    }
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

/// Follows the way of `docs/deploys.md`, and that of `docs/upgrades.md`.
async fn the_previous_migrator_starts_after_a_rollback(database: &TestDatabase) {
    struct Pinned;
    impl MigratorTrait for Pinned {
        fn migrations() -> Vec<Box<dyn MigrationTrait>> {
            migrations_of(2..=2, outbox_seaorm::TableNames::new())
        }
    }
    let site = Site::new(database, "").await;
    let migrator_of = async |release| site.migrate_like(release, Record::Migrator).await;
    migrator_of(FORMAT_2).await.unwrap();
    Pinned::up(&database.db, None).await.unwrap();
    site.migrate().await;
    migrator_of(FORMAT_2).await.unwrap();

    site.run(CURRENT, "migrator").await.success();
    assert!(migrator_of(FORMAT_2).await.unwrap_err().to_string().contains("is missing"));
    let page = fs::read_to_string(format!("{ROOT}/docs/upgrades.md")).unwrap();
    site.execute(page.lines().find(|line| line.starts_with("DELETE FROM seaql_migrations")).unwrap()).await;
    migrator_of(FORMAT_2).await.unwrap();
    site.run(CURRENT, "migrator").await.success();

    assert!(migrator_of("6fa3949").await.unwrap_err().to_string().contains("is missing"));
    site.execute(page.split('`').find(|code| code.starts_with("DELETE FROM seaql_migrations")).unwrap())
        .await;
    migrator_of("6fa3949").await.unwrap();
    site.run(CURRENT, "migrator").await.success();
}

/// Skips the first release, because later ones don't contain its scripts.
#[test]
#[ignore = "needs the source of a release"]
fn released_migrations_are_not_edited() {
    for release in built_releases().filter(|release| *release != FORMAT_1) {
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
}
