use outbox_seaorm::{StartOptions, TableNames, prelude::*};
use outbox_tests::database::connect;
use std::process::Command;

const MUSIC: TableNames = TableNames::new().prefix("music_");
const FILMS: TableNames = TableNames::new().prefix("films_");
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
    film "films" "note" super::FILMS;
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "note", tables = FILMS)]
struct FilmNote {
    #[aggregate(root)]
    root: outbox_tests::entities::notes::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<outbox_tests::entities::notes::Model>,
}

/// Starts a process that only saves, and returns its error.
async fn refusal(options: StartOptions) -> Option<String> {
    match options.without_relay().start(&connect("sqlite::memory:", 1).await).await {
        Ok(started) => started.shutdown().await.map(|()| None).unwrap(),
        Err(error) => Some(error.to_string()),
    }
}

#[outbox_tests::test]
async fn two_tables_of_one_outbox_with_the_same_name_are_a_risk() {
    let on = |tables| StartOptions::new().tables(tables);
    assert_eq!(refusal(on(RACES)).await, None);
    let error = refusal(on(MUSIC)).await.unwrap();
    for part in ["- duplicate-name:album: the tables albums, singles have", "finish", "`erase`"] {
        assert!(error.contains(part) && !error.contains("track"), "{error}");
    }
    assert_eq!(refusal(on(MUSIC).accept_risk("duplicate-name:album")).await, None);
    assert!(refusal(on(MUSIC).accept_risk("album")).await.unwrap().contains("the code and the subject"));
    assert!(refusal(on(FILMS)).await.unwrap().contains("duplicate-name:note: the tables films, notes have"));
}

/// It runs itself again, with the line that the error has printed.
#[outbox_tests::test]
async fn the_printed_variable_accepts_a_risk() {
    let refusal = refusal(StartOptions::new().tables(MUSIC)).await;
    assert_eq!(refusal.is_none(), std::env::var_os("OUTBOX_ACCEPT_RISKS").is_some(), "{refusal:?}");
    if let Some(error) = refusal {
        let (name, value) = error.lines().last().unwrap().split_once('=').unwrap();
        let mut again = Command::new(std::env::current_exe().unwrap());
        let output = again.arg("the_printed_variable_accepts_a_risk").env(name, value).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }
}
