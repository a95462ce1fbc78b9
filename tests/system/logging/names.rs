use outbox_seaorm::{StartOptions, TableNames, prelude::*};
use outbox_tests::{database::TestDatabase, for_each_database, log::Log};

for_each_database! {
    two_tables_of_one_outbox_with_the_same_name_are_logged on [sqlite], // The database makes no difference.
}

const MUSIC: TableNames = TableNames::new().prefix("music_");
const RACES: TableNames = TableNames::new().prefix("races_");

macro_rules! entities {
    ($($module:ident $table:literal $name:literal $tables:expr;)+) => { $(
        mod $module {
            use super::{Change, EventBuffer, on_save};
            use sea_orm::entity::prelude::*;

            #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
            #[sea_orm(table_name = $table)]
            pub(super) struct Model {
                #[sea_orm(primary_key)]
                pub id: i32,
            }

            #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
            pub(super) enum Relation {}

            #[on_save(entity = Entity, name = $name, tables = $tables)]
            fn events(_: Change<'_, Model>, _: &mut EventBuffer<Model>) {}
        }
    )+ };
}

entities! {
    album "albums" "album" super::MUSIC;
    copied "singles" "album" super::MUSIC;
    track "tracks" "track" super::MUSIC;
    same_table "tracks" "track" super::MUSIC;
    other_outbox "race_tracks" "track" super::RACES;
}

async fn two_tables_of_one_outbox_with_the_same_name_are_logged(database: &TestDatabase) {
    let log = Log::of_all_threads();
    let options = || StartOptions::new().without_relay();
    options().start(&database.db).await.unwrap().shutdown().await.unwrap();
    assert!(!log.text().contains("album"), "{}", log.text());

    options().tables(MUSIC).start(&database.db).await.unwrap().shutdown().await.unwrap();
    let text = log.text();
    let [line] = text.lines().filter(|line| line.contains("same `name`")).collect::<Vec<_>>()[..] else {
        panic!("{text}")
    };
    for part in ["WARN", "\"album\"", "albums, singles", "finish", "`erase`"] {
        assert!(line.contains(part), "{line}");
    }
    assert_eq!(options().tables(MUSIC).warnings(&database.db).await.unwrap(), []);
}
