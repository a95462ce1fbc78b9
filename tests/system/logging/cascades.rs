use outbox_seaorm::{StartOptions, prelude::*};
use outbox_tests::{
    database::{Backend, TestDatabase, connect, count},
    events::CodeRequested,
    for_each_database,
    log::Log,
    logins::Logins,
    statements::Statements,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};

for_each_database! {
    one_warning_lists_the_foreign_keys_that_change_rows,
    a_table_is_found_in_the_schema_of_its_entity on [sqlite, postgres], // On MySQL, it would be a shared database.
    a_login_for_single_tables_gets_the_warning_or_its_reason on [postgres, mysql],
    a_check_without_an_answer_does_not_fail_the_start on [sqlite], // The database makes no difference.
}

/// Defines an entity that declares no relation.
macro_rules! entity {
    ($module:ident, $($table:tt)*) => {
        mod $module {
            use sea_orm::entity::prelude::*;

            #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
            #[sea_orm($($table)*)]
            pub(super) struct Model {
                #[sea_orm(primary_key)]
                pub id: i32,
            }

            #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
            pub(super) enum Relation {}
        }
    };
}

entity!(book, table_name = "books");
entity!(bookmark, table_name = "bookmarks");
entity!(map, schema_name = "Attic", table_name = "maps");

#[on_save(entity = book, name = "book")]
fn book_events(_: Change<'_, book::Model>, _: &mut EventBuffer<book::Model>) {}

#[on_save(accept_cascades, entity = bookmark, name = "bookmark")]
fn bookmark_events(_: Change<'_, bookmark::Model>, _: &mut EventBuffer<bookmark::Model>) {}

#[on_save(entity = map, name = "map")]
fn map_events(_: Change<'_, map::Model>, _: &mut EventBuffer<map::Model>) {}

/// Creates a table with a column and a foreign key of each name.
async fn create(db: &DatabaseConnection, table: &str, keys: &[(&str, &str)]) {
    let mut items = vec!["id INT PRIMARY KEY, code INT UNIQUE".to_owned()];
    items.extend(keys.iter().map(|(name, _)| format!("{name} INT")));
    items.extend(
        keys.iter()
            .map(|(name, rest)| format!("CONSTRAINT {name} FOREIGN KEY ({name}) REFERENCES shelves {rest}")),
    );
    db.execute_unprepared(&format!("CREATE TABLE {table} ({})", items.join(", "))).await.unwrap();
}

fn producer() -> StartOptions {
    StartOptions::new().without_relay().without_migration()
}

/// Starts a process, and returns the list of foreign keys from each of its warnings.
async fn listed(log: &Log, options: StartOptions, db: &DatabaseConnection) -> Vec<String> {
    log.clear();
    options.start(db).await.unwrap().shutdown().await.unwrap();
    let list = |line: &str| Some(line.split_once("without an event: ")?.1.split_once(". ")?.0.to_owned());
    log.text().lines().filter(|line| line.contains("WARN")).filter_map(list).collect()
}

async fn one_warning_lists_the_foreign_keys_that_change_rows(database: &TestDatabase) {
    let log = Log::of_all_threads();
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    create(&db, "shelves", &[]).await;
    create(&db, "bookmarks", &[("accepted", "(id) ON DELETE CASCADE")]).await;
    create(&db, "maps", &[("no_entity", "(id) ON DELETE CASCADE")]).await;
    assert_eq!(listed(&log, producer(), &db).await, [""; 0]);
    assert!(!log.text().contains("foreign keys"), "{}", log.text());
    // InnoDB has no SET DEFAULT.
    let last = if database.backend == Backend::MySql { "SET NULL" } else { "SET DEFAULT" };
    let keys = [
        ("a", "(id) ON DELETE CASCADE ON UPDATE CASCADE"),
        ("b", "(id) ON DELETE SET NULL"),
        ("c", "(code) ON UPDATE CASCADE"),
        ("d", &format!("(id) ON DELETE {last}")),
        ("e", "(id) ON DELETE RESTRICT ON UPDATE CASCADE"),
        ("f", "(code)"),
    ];
    create(&db, "books", &keys).await;
    let expected = [format!(
        "books (a) REFERENCES shelves ON DELETE CASCADE, books (b) REFERENCES shelves ON DELETE SET NULL, \
         books (c) REFERENCES shelves ON UPDATE CASCADE, books (d) REFERENCES shelves ON DELETE {last}"
    )];
    let catalogue = match database.backend {
        Backend::Postgres => "confdeltype",
        Backend::MySql => "DELETE_RULE",
        Backend::Sqlite => "foreign_key_list",
    };
    statements.take();
    assert_eq!(listed(&log, producer(), &db).await, expected);
    assert_eq!(statements.take().iter().filter(|sql| sql.contains(catalogue)).count(), 1);
    let worker = StartOptions::new().router(outbox_seaorm::RouterBuilder::ignore::<CodeRequested>);
    assert_eq!(listed(&log, worker, &db).await, expected);
    for remedy in ["`cascade_delete`", "`delete_with_events`", "`accept_cascades`"] {
        assert!(log.text().contains(remedy), "{}", log.text());
    }
    db.close().await.unwrap();
}

async fn a_table_is_found_in_the_schema_of_its_entity(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    let schema = match database.backend {
        Backend::Sqlite => "ATTACH ':memory:' AS Attic",
        _ => {
            r#"CREATE SCHEMA "Attic"; CREATE TABLE shelves (id INT PRIMARY KEY) PARTITION BY LIST (id);
                CREATE TABLE other_shelves PARTITION OF shelves DEFAULT"#
        }
    };
    db.execute_unprepared(schema).await.unwrap();
    for table in [r#""Attic".maps"#, r#""Attic".books"#] {
        create(&db, table, &[("a", "ON DELETE CASCADE ON UPDATE CASCADE")]).await;
    }
    let list = listed(&Log::of_all_threads(), producer(), &db).await.concat();
    assert_eq!(list.trim_start_matches(r#""Attic"."#), "maps (a) REFERENCES shelves ON DELETE CASCADE");
    db.close().await.unwrap();
}

async fn a_login_for_single_tables_gets_the_warning_or_its_reason(database: &TestDatabase) {
    create(&database.db, "shelves", &[]).await;
    create(&database.db, "books", &[("a", "(id) ON DELETE CASCADE")]).await;
    let logins = Logins::create(database).await;
    let grant = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON books TO {}", logins.login("relay"));
    database.db.execute_unprepared(&grant).await.unwrap();
    let db = logins.connect("relay").await;
    let log = Log::of_all_threads();
    let actions = "information_schema.referential_constraints WHERE constraint_schema = DATABASE() AND table_name = 'books'";
    let is_hidden = database.backend == Backend::MySql && count(&db, actions).await.unwrap() == 0;
    assert_eq!(listed(&log, producer(), &db).await.len(), usize::from(!is_hidden));
    assert_eq!(log.text().contains("write to the whole database"), is_hidden, "{}", log.text());
    db.close().await.unwrap();
    logins.drop().await;
}

async fn a_check_without_an_answer_does_not_fail_the_start(database: &TestDatabase) {
    let log = Log::of_all_threads();
    let db = connect(&database.url, 1).await;
    let only_connection = db.begin().await.unwrap();
    let release = async {
        until("the check times out", async || log.text().contains("weren't checked for cascades")).await;
        only_connection.rollback().await.unwrap();
    };
    assert_eq!(tokio::join!(listed(&log, producer(), &db), release).0, [""; 0]);
    assert!(log.text().contains("deadline"), "{}", log.text());
    db.close().await.unwrap();
}
