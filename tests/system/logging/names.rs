use outbox_seaorm::{StartOptions, TableNames, prelude::*};
use outbox_tests::database::connect;
use std::process::Command;

const MUSIC: TableNames = TableNames::new().prefix("music_");
const FILMS: TableNames = TableNames::new().prefix("films_");
const BOOKS: TableNames = TableNames::new().prefix("books_");
const RACES: TableNames = TableNames::new().prefix("races_");

macro_rules! entities {
    ($($module:ident $(($schema:literal))? $table:literal $name:literal $tables:expr;)+) => { $(
        mod $module {
            use super::{Change, EventBuffer, on_save};
            use sea_orm::entity::prelude::*;

            #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
            #[sea_orm($(schema_name = $schema,)? table_name = $table)]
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
    with_schema ("main") "tracks" "track" super::MUSIC;
    book "books" "book" super::BOOKS;
    archived ("archive") "books" "book" super::BOOKS;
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
    assert!(refusal(on(BOOKS)).await.unwrap().contains("duplicate-name:book: the tables"));
}

mod lap {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "laps")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}

    impl outbox_seaorm::OutboxEntity for Entity {
        const NAME: &'static str = "track";
        const TABLES: outbox_seaorm::TableNames = super::RACES;
    }
}

#[outbox_tests::test]
async fn an_entity_without_a_macro_is_checked_from_its_first_event_on() {
    let db = connect("sqlite::memory:", 1).await;
    RACES.migrate(&db).await.unwrap();
    db.get_schema_builder().register(lap::Entity).apply(&db).await.unwrap();
    let event = outbox_tests::events::OrderShipped { carrier: "DHL".into() };
    lap::ActiveModel { id: sea_orm::Set(1) }.raising(event).insert(&db).await.unwrap();
    let error = refusal(StartOptions::new().tables(RACES)).await.unwrap();
    assert!(error.contains("duplicate-name:track: the tables laps, race_tracks have"), "{error}");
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
