use super::{events, raise, watch::findings};
use outbox_seaorm::{prelude::*, testing::watch_writes, without_events};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
};
use sea_orm::{IsolationLevel, Set, TransactionTrait, Unchanged, entity::prelude::*};

for_each_database! {
    a_link_has_one_event_when_it_is_added_and_one_when_it_is_removed,
    a_cascading_delete_raises_the_events_of_its_links,
    a_link_that_a_trigger_keeps_has_no_event on [sqlite, postgres], // MySQL's triggers can only fail a delete.
    a_watch_accepts_an_existing_link_that_is_saved_without_events,
    a_watch_finds_the_delete_of_a_link_that_was_added_without_events on [sqlite, postgres], // The guide names this limit on MySQL.
}

mod article {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "articles")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub title: String,
        #[sea_orm(has_many, via = "link")]
        pub labels: HasMany<super::label::Entity>,
        #[sea_orm(self_ref, via = "quote", from = "Source", to = "Target")]
        pub quotes: HasMany<Entity>,
    }
}

mod label {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "labels")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

mod link {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "links")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub article_id: i32,
        #[sea_orm(primary_key, auto_increment = false)]
        pub label_id: i32,
        pub note: Option<String>,
        #[sea_orm(belongs_to, from = "article_id", to = "id")]
        pub article: BelongsTo<super::article::Entity>,
        #[sea_orm(belongs_to, from = "label_id", to = "id")]
        pub label: BelongsTo<super::label::Entity>,
    }
}

mod quote {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "quotes")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub source_id: i32,
        #[sea_orm(primary_key, auto_increment = false)]
        pub target_id: i32,
        #[sea_orm(belongs_to, relation_enum = "Source", from = "source_id", to = "id")]
        pub source: BelongsTo<super::article::Entity>,
        #[sea_orm(belongs_to, relation_enum = "Target", from = "target_id", to = "id")]
        pub target: BelongsTo<super::article::Entity>,
    }
}

#[on_save(entity = article, name = "article")]
fn no_events(_: Change<'_, article::Model>, _: &mut EventBuffer<article::Model>) {}

#[on_save(entity = link::Entity, name = "link")]
fn link_events(change: Change<'_, link::Model>, events: &mut EventBuffer<link::Model>) {
    raise(change, events, |link| link.note.clone().unwrap_or_default());
}

#[on_save(entity = quote, name = "quote")]
fn quote_events(change: Change<'_, quote::Model>, events: &mut EventBuffer<quote::Model>) {
    raise(change, events, |_| String::new());
}

/// Creates the tables, and an article with two labels.
async fn labelled(db: &DatabaseConnection) -> article::ActiveModelEx {
    let tables = db.get_schema_builder().register(article::Entity).register(label::Entity);
    tables.register(link::Entity).register(quote::Entity).apply(db).await.unwrap();
    let label = |name| label::ActiveModel::builder().set_name(name);
    let article = article::ActiveModel::builder().set_title("a").add_label(label("x")).add_label(label("y"));
    Box::pin(article.save(db)).await.unwrap()
}

fn with_label(label: i32) -> article::ActiveModelEx {
    let article = article::ActiveModel { id: Unchanged(1), ..Default::default() }.into_ex();
    article.add_label(label::ActiveModel { id: Unchanged(label), ..Default::default() })
}

async fn a_link_has_one_event_when_it_is_added_and_one_when_it_is_removed(database: &TestDatabase) {
    let db = &database.db;
    let mut article = Box::pin(labelled(db).await.set_title("b").save(db)).await.unwrap();
    article.labels.replace_all([]);
    Box::pin(article.save(db)).await.unwrap();
    let again = label::ActiveModel { id: Unchanged(2), ..Default::default() };
    // The first save names a new link twice, and the second one that exists.
    for _ in 0..2 {
        Box::pin(with_label(2).add_label(again.clone()).save(db)).await.unwrap();
    }
    let expected = ["1/1 +", "1/2 +", "1/1 -", "1/2 -", "1/2 +"];
    assert_eq!(events(database).await, expected.map(|event| format!("link/{event}")));
}

async fn a_link_that_a_trigger_keeps_has_no_event(database: &TestDatabase) {
    let db = &database.db;
    let mut article = labelled(db).await;
    // Without a foreign key, a link can outlive its article.
    let copy =
        "CREATE TABLE copied AS SELECT * FROM links; DROP TABLE links; ALTER TABLE copied RENAME TO links";
    db.execute_unprepared(copy).await.unwrap();
    database.keep_rows("links", "OLD.label_id = 1").await;
    article.labels.replace_all([]);
    Box::pin(article.save(db)).await.unwrap();
    db.execute_unprepared("INSERT INTO links VALUES (1, 3, NULL)").await.unwrap();
    Box::pin(article::Model { id: 1, title: "a".into() }.cascade_delete(db)).await.unwrap();
    assert_eq!(events(database).await[2..], ["link/1/2 -", "link/1/3 -"]);
}

async fn a_watch_accepts_an_existing_link_that_is_saved_without_events(database: &TestDatabase) {
    let db = &database.db;
    labelled(db).await;
    let watch = watch_writes(db).await.unwrap();
    without_events(Box::pin(with_label(2).save(db))).await.unwrap();
    watch.assert_all_saved().await;
    db.execute_unprepared("UPDATE links SET note = 'raw' WHERE label_id = 2").await.unwrap();
    assert_eq!(findings(&watch).await, ["link 1/2: changed note"]);
}

async fn a_watch_finds_the_delete_of_a_link_that_was_added_without_events(database: &TestDatabase) {
    let db = &database.db;
    labelled(db).await;
    db.execute_unprepared("DELETE FROM links").await.unwrap();
    let watch = watch_writes(db).await.unwrap();
    without_events(Box::pin(with_label(2).save(db))).await.unwrap();
    db.execute_unprepared("DELETE FROM links").await.unwrap();
    assert_eq!(findings(&watch).await, ["link 1/2: deleted"]);
}

async fn a_cascading_delete_raises_the_events_of_its_links(database: &TestDatabase) {
    let db = &database.db;
    labelled(db).await;
    article::ActiveModel { title: Set("other".into()), ..Default::default() }.insert(db).await.unwrap();
    let quotes = [(1, 2), (2, 1), (2, 2)];
    let quotes =
        quotes.map(|(source, target)| quote::ActiveModel { source_id: Set(source), target_id: Set(target) });
    quote::Entity::insert_with_events(quotes).exec(db).await.unwrap();
    let deleted = Box::pin(article::Model { id: 1, title: "a".into() }.cascade_delete(db)).await.unwrap();
    assert_eq!(deleted.rows_affected, 5);
    assert_eq!(events(database).await[5..], ["link/1/1 -", "link/1/2 -", "quote/1/2 -", "quote/2/1 -"]);
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn a_link_that_another_transaction_changes_has_true_events_on_mysql() {
    let database = TestDatabase::ready(Backend::MySql, "save::on_save::links").await;
    let db = database.db.clone();
    labelled(&db).await;
    // The snapshot still has the link, but the save inserts it.
    let tx = db.begin().await.unwrap();
    let link = link::Entity::find_by_id((1, 1)).one(&tx).await.unwrap().unwrap();
    link.clone().delete(&db).await.unwrap();
    Box::pin(with_label(1).save(&tx)).await.unwrap();
    tx.commit().await.unwrap();
    // The second save doesn't see the link yet, but doesn't insert it.
    link.delete(&db).await.unwrap();
    let first = db.begin().await.unwrap();
    Box::pin(with_label(1).save(&first)).await.unwrap();
    let second = async move {
        let tx = db.begin_with_config(Some(IsolationLevel::ReadCommitted), None).await.unwrap();
        Box::pin(with_label(1).save(&tx)).await.unwrap();
        tx.commit().await.unwrap();
    };
    super::super::key_locks::assert_waits(&database, second, async || first.commit().await.unwrap()).await;
    assert_eq!(events(&database).await[2..], ["link/1/1 -", "link/1/1 +", "link/1/1 -", "link/1/1 +"]);
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn a_removed_link_is_reported_as_it_was_stored_on_mysql() {
    let database = TestDatabase::ready(Backend::MySql, "save::on_save::removed_link").await;
    let db = &database.db;
    let mut article = labelled(db).await;
    let tx = db.begin().await.unwrap();
    let link = link::Entity::find_by_id((1, 1)).one(&tx).await.unwrap().unwrap();
    link::ActiveModel { note: Set(Some("late".into())), ..link.into() }.update(db).await.unwrap();
    article.labels.replace_all([]);
    Box::pin(article.save(&tx)).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(events(&database).await[2..], ["link/1/1 >late", "link/1/1 -late", "link/1/2 -"]);
    database.drop().await;
}
