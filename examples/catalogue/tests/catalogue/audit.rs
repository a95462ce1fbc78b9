use super::{TwoRelays, until_drained};
use catalogue::{audit, database::create_tables};
use outbox_seaorm::{StartOptions, prelude::*};
use outbox_tests::{database::TestDatabase, for_each_empty_database};
use sea_orm::{ConnectionTrait, IntoActiveModel, Schema, Set, prelude::DateTime};
use serde_json::{Value, json};

for_each_empty_database! {
    a_column_that_is_not_listed_is_only_named,
    a_row_with_large_values_can_be_saved_and_deleted,
    an_enum_is_logged_as_its_label_and_the_key_even_if_it_is_not_listed on [postgres, mysql], // SQLite has no enums.
}

/// An entity as sea-orm-cli generates it.
mod account {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "accounts")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub name: String,
        pub password_hash: String,
        pub reset_token: Option<String>,
        pub paid_until: Option<DateTime>,
        pub settings: Option<Json>,
        #[sea_orm(column_type = "Blob", nullable)]
        pub picture: Option<Vec<u8>>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}
}

#[on_save(entity = account, name = "account")]
fn account_events(change: Change<'_, account::Model>, events: &mut EventBuffer<account::Model>) {
    use account::Column::{Name, PaidUntil, Picture, Settings};
    audit::row_changed(change, events, &[Name, PaidUntil, Settings, Picture]);
}

mod seat {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum)]
    #[sea_orm(rs_type = "Enum", db_type = "Enum", enum_name = "section")]
    pub enum Section {
        #[sea_orm(string_value = "children's")]
        Children,
        #[sea_orm(string_value = "2")]
        Second,
    }

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "seats")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub code: String,
        pub section: Option<Section>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}
}

#[on_save(entity = seat, name = "seat")]
fn seat_events(change: Change<'_, seat::Model>, events: &mut EventBuffer<seat::Model>) {
    audit::row_changed(change, events, &[seat::Column::Section]);
}

/// Creates the tables, starts the relays, and returns an account that isn't saved yet.
async fn start(database: &TestDatabase) -> (TwoRelays, account::ActiveModel) {
    let (db, backend) = (&database.db, database.db.get_database_backend());
    create_tables(db, 0).await.unwrap();
    db.execute(&Schema::new(backend).create_table_from_entity(account::Entity)).await.unwrap();
    if backend == sea_orm::DbBackend::MySql {
        db.execute_unprepared("ALTER TABLE accounts MODIFY picture MEDIUMBLOB").await.unwrap();
    }
    let (name, password_hash) = (Set("'Ann'".into()), Set("secret 1".into()));
    let account = account::ActiveModel { id: Set(1), name, password_hash, ..Default::default() };
    (TwoRelays::start(database, "audit.record-change", StartOptions::new).await, account)
}

async fn logged_fields(database: &TestDatabase, relays: TwoRelays) -> Vec<Value> {
    until_drained(database).await;
    relays.stop().await;
    audit::history(&database.db, "account", 1).await.unwrap().into_iter().map(|entry| entry.fields).collect()
}

async fn a_column_that_is_not_listed_is_only_named(database: &TestDatabase) {
    let (db, (relays, account)) = (&database.db, start(database).await);
    let mut account = account.insert(db).await.unwrap().into_active_model();
    account.password_hash = Set("secret 2".into());
    let mut account = account.update(db).await.unwrap().into_active_model();
    account.paid_until = Set(Some("2030-01-02T03:04:05".parse::<DateTime>().unwrap()));
    account.settings = Set(Some(json!({ "theme": "dark" })));
    account.update(db).await.unwrap();

    let expected = [
        json!({ "id": "changed", "name": { "from": null, "to": "'Ann'" }, "password_hash": "changed" }),
        json!({ "password_hash": "changed" }),
        json!({
            "paid_until": { "from": null, "to": "2030-01-02 03:04:05.000000" },
            "settings": { "from": null, "to": { "theme": "dark" } },
        }),
    ];
    assert_eq!(logged_fields(database, relays).await, expected);
    let text = if db.get_database_backend() == sea_orm::DbBackend::MySql { "CHAR" } else { "TEXT" };
    let events_with =
        async |word| database.count(&format!("outbox WHERE CAST(payload AS {text}) LIKE '%{word}%'")).await;
    assert_eq!((events_with("password_hash").await, events_with("secret").await), (2, 0));
}

async fn a_row_with_large_values_can_be_saved_and_deleted(database: &TestDatabase) {
    let (db, (relays, mut account)) = (&database.db, start(database).await);
    account.picture = Set(Some(vec![0xFF; 600_000]));
    account.settings = Set(Some(json!(["é".repeat(600_000)])));
    let mut account = account.insert(db).await.unwrap().into_active_model();
    account.settings = Set(Some(json!([])));
    account.update(db).await.unwrap().into_active_model().delete(db).await.unwrap();

    let fields = logged_fields(database, relays).await;
    let (picture, settings) = (format!("x'{}", "F".repeat(998)), format!("[\"{}", "é".repeat(998)));
    assert_eq!(fields[0]["picture"], json!({ "from": null, "to": picture, "to_is_cut": true }));
    assert_eq!(fields[1], json!({ "settings": { "from": settings, "from_is_cut": true, "to": [] } }));
    assert_eq!(fields[2]["picture"], json!({ "from": picture, "from_is_cut": true, "to": null }));
}

async fn an_enum_is_logged_as_its_label_and_the_key_even_if_it_is_not_listed(database: &TestDatabase) {
    let (db, (relays, _)) = (&database.db, start(database).await);
    let table = if db.get_database_backend() == sea_orm::DbBackend::MySql {
        "CREATE TABLE seats (code VARCHAR(9) PRIMARY KEY, section ENUM ('children''s', '2'))"
    } else {
        "CREATE TYPE section AS ENUM ('children''s', '2'); CREATE TABLE seats (code TEXT PRIMARY KEY, section section)"
    };
    db.execute_unprepared(table).await.unwrap();
    let seat = |section| seat::ActiveModel { code: Set("1".into()), section: Set(section) };
    seat(None).insert(db).await.unwrap();
    seat(Some(seat::Section::Children)).update(db).await.unwrap();
    seat(Some(seat::Section::Second)).update(db).await.unwrap();
    until_drained(database).await;
    relays.stop().await;

    // `history` finds the entries by the key.
    let fields = audit::history(db, "seat", 1).await.unwrap().into_iter().map(|entry| entry.fields);
    let expected = [
        json!({ "code": "changed" }),
        json!({ "section": { "from": null, "to": "children's" } }),
        json!({ "section": { "from": "children's", "to": "2" } }),
    ];
    assert_eq!(fields.collect::<Vec<_>>(), expected);
    assert!(
        include_str!("../../../../docs/recipes/audit-log.md").contains("The primary key is always logged")
    );
}
