use outbox_core::{HealthStatus, SetupRisk};
use outbox_seaorm::{StartError, StartOptions, prelude::*};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    events::CodeRequested,
    for_each_database,
    log::Log,
    logins::Logins,
    statements::Statements,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};

for_each_database! {
    a_start_fails_with_the_foreign_keys_that_change_rows,
    a_second_cascade_is_a_new_risk,
    a_cascade_behind_views_is_a_risk,
    the_risks_of_a_partition_are_those_of_its_table on [postgres], // Elsewhere, partitions are all alike.
    a_table_is_found_in_the_schema_of_its_entity on [sqlite, postgres], // On MySQL, it would be a shared database.
    a_login_for_single_tables_finds_the_same_foreign_keys on [postgres, mysql],
    a_table_outside_the_transaction_of_its_saves_is_a_risk on [postgres, mysql],
    a_check_without_an_answer_is_repeated_and_shows_in_the_health on [sqlite], // The database makes no difference.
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
entity!(map, schema_name = "Attic", table_name = "maps");

#[on_save(entity = book, name = "book")]
fn book_events(_: Change<'_, book::Model>, _: &mut EventBuffer<book::Model>) {}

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

/// Starts a process, and returns each risk that prevents that, with its foreign key if it has one.
async fn listed(options: StartOptions, db: &DatabaseConnection) -> Vec<String> {
    let risks = match options.start(db).await {
        Ok(started) => return started.shutdown().await.map(|()| Vec::new()).unwrap(),
        Err(StartError::Risks(risks)) => risks,
        Err(error) => panic!("{error}"),
    };
    let describe = |risk: &SetupRisk| {
        let key = risk.problem().split_once("without an event:").map_or("", |(_, key)| key);
        format!("{}:{}{key}", risk.code(), risk.subject())
    };
    risks.risks().iter().map(describe).collect()
}

/// Creates `books` with foreign keys of each kind, and returns its risks.
async fn create_books(database: &TestDatabase) -> [String; 4] {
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
    create(&database.db, "books", &keys).await;
    let risks = [
        ("a", "DELETE CASCADE"),
        ("b", "DELETE SET NULL"),
        ("c", "UPDATE CASCADE"),
        ("d", &format!("DELETE {last}")),
    ];
    risks.map(|(column, action)| format!("cascades:books/{column} ({column}) REFERENCES shelves ON {action}"))
}

async fn a_start_fails_with_the_foreign_keys_that_change_rows(database: &TestDatabase) {
    let log = Log::of_all_threads();
    create(&database.db, "shelves", &[]).await;
    create(&database.db, "maps", &[("no_entity", "(id) ON DELETE CASCADE")]).await;
    assert_eq!(listed(producer(), &database.db).await, [""; 0]);
    assert!(!log.text().contains("risk"), "{}", log.text());
    let expected = create_books(database).await;
    let catalogue = match database.backend {
        Backend::Postgres => "confdeltype",
        Backend::MySql => "DELETE_RULE",
        Backend::Sqlite => "foreign_key_list",
    };
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    assert_eq!(listed(producer(), &db).await, expected);
    assert_eq!(
        statements.take().iter().filter(|sql| sql.contains(catalogue)).count(),
        4,
        "one for each schema, also those of `names.rs`"
    );
    let worker = || StartOptions::new().router(outbox_seaorm::RouterBuilder::ignore::<CodeRequested>);
    assert_eq!(listed(worker().accept_risk("cascades:maps"), &db).await, expected);
    assert_eq!(listed(worker().accept_risk("cascades:books"), &db).await, [""; 0]);
    let error = worker().test_relay(&db).await.map(drop).unwrap_err().to_string();
    for remedy in ["`cascade_delete`", "`delete_with_events`", "RISKS=cascades:books/a,cascades:books/b,"] {
        assert!(error.contains(remedy), "{error}");
    }
    assert_eq!(worker().warnings(&db).await.unwrap_err().to_string(), error);
    assert_eq!(worker().accept_risk("cascades:*").warnings(&db).await.unwrap(), []);
    db.close().await.unwrap();
}

async fn a_second_cascade_is_a_new_risk(database: &TestDatabase) {
    let db = &database.db;
    let tables = "CREATE TABLE shelves (id INT PRIMARY KEY, room INT, UNIQUE (room, id));
        CREATE TABLE books (id INT PRIMARY KEY, shelf INT, room INT, spare INT,
            FOREIGN KEY (shelf) REFERENCES shelves (id) ON DELETE CASCADE,
            FOREIGN KEY (room, spare) REFERENCES shelves (room, id) ON DELETE SET NULL ON UPDATE CASCADE)";
    db.execute_unprepared(tables).await.unwrap();
    let first = || producer().accept_risk("cascades:books/shelf");
    let second =
        "cascades:books/room-spare (room, spare) REFERENCES shelves ON DELETE SET NULL ON UPDATE CASCADE";
    assert_eq!(listed(first(), db).await, [second]);
    assert_eq!(listed(first().accept_risk("cascades:books/room-spare"), db).await, [""; 0]);
    for (entry, left) in [("books", 0), ("*oks", 0), ("books/*", 0), ("book", 2), ("books/room", 2)] {
        assert_eq!(
            listed(producer().accept_risk(format!("cascades:{entry}")), db).await.len(),
            left,
            "{entry}"
        );
    }
}

async fn a_cascade_behind_views_is_a_risk(database: &TestDatabase) {
    let db = &database.db;
    create(db, "shelves", &[]).await;
    create(db, "all_books", &[("a", "(id) ON DELETE CASCADE")]).await;
    let healthy =
        "CREATE VIEW books AS SELECT * FROM shelves; CREATE VIEW listed_books AS SELECT * FROM all_books";
    db.execute_unprepared(healthy).await.unwrap();
    assert_eq!(listed(producer(), db).await, [""; 0]);
    let nested = "DROP VIEW books; CREATE VIEW books AS SELECT b.id FROM shelves AS s JOIN listed_books AS b ON b.a = s.id";
    db.execute_unprepared(nested).await.unwrap();
    assert_eq!(listed(producer(), db).await, ["cascades:books/a (a) REFERENCES shelves ON DELETE CASCADE"]);
}

async fn the_risks_of_a_partition_are_those_of_its_table(database: &TestDatabase) {
    let db = &database.db;
    create(db, "shelves", &[]).await;
    let healthy = r#"CREATE TABLE books (id INT, a INT, b INT REFERENCES shelves) PARTITION BY LIST (id);
        CREATE TABLE old_books PARTITION OF books FOR VALUES IN (1, 2) PARTITION BY LIST (id);
        CREATE TABLE "Oldest books" PARTITION OF old_books FOR VALUES IN (1);
        CREATE UNLOGGED TABLE drafts PARTITION OF books DEFAULT"#;
    db.execute_unprepared(healthy).await.unwrap();
    assert_eq!(listed(producer(), db).await, [""; 0]);
    let risky = r#"ALTER TABLE books DROP COLUMN b; ALTER TABLE "Oldest books" ADD FOREIGN KEY (a) REFERENCES shelves ON DELETE CASCADE;
        CREATE FOREIGN DATA WRAPPER far; CREATE SERVER far FOREIGN DATA WRAPPER far;
        CREATE FOREIGN TABLE far_books PARTITION OF old_books FOR VALUES IN (2) SERVER far"#;
    db.execute_unprepared(risky).await.unwrap();
    let expected = ["cascades:books/a (a) REFERENCES shelves ON DELETE CASCADE", "table-unsafe:books"];
    assert_eq!(listed(producer(), db).await, expected);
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
    let list = listed(producer(), &db).await;
    assert_eq!(list, ["cascades:Attic.maps/a (a) REFERENCES shelves ON DELETE CASCADE"]);
    db.close().await.unwrap();
}

async fn a_login_for_single_tables_finds_the_same_foreign_keys(database: &TestDatabase) {
    create(&database.db, "shelves", &[]).await;
    let expected = create_books(database).await;
    let logins = Logins::create(database).await;
    // At first, the login can't see the parent.
    for table in ["books", "shelves"] {
        let grant = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {}", logins.login("relay"));
        database.db.execute_unprepared(&grant).await.unwrap();
        let db = logins.connect("relay").await;
        assert_eq!(listed(producer(), &db).await, expected, "{table}");
        db.close().await.unwrap();
    }
    logins.drop().await;
}

async fn a_table_outside_the_transaction_of_its_saves_is_a_risk(database: &TestDatabase) {
    // `notes` is the table of an aggregate.
    let sql = if database.backend == Backend::MySql {
        "CREATE TABLE books (id INT PRIMARY KEY) ENGINE = MyISAM; CREATE TABLE others (id INT) ENGINE = MyISAM;
         DROP TABLE notes; CREATE TABLE notes (id INT NOT NULL) ENGINE = CSV"
    } else {
        "CREATE FOREIGN DATA WRAPPER far; CREATE SERVER far FOREIGN DATA WRAPPER far; DROP TABLE notes;
         CREATE FOREIGN TABLE books () SERVER far; CREATE FOREIGN TABLE notes () SERVER far; CREATE FOREIGN TABLE others () SERVER far"
    };
    database.db.execute_unprepared(sql).await.unwrap();
    assert_eq!(listed(producer(), &database.db).await, ["table-unsafe:books", "table-unsafe:notes"]);
    assert_eq!(listed(producer().accept_risk("table-unsafe:*"), &database.db).await, [""; 0]);
    let view = "ALTER TABLE books RENAME TO all_books; CREATE VIEW books AS SELECT 1 AS id FROM all_books";
    database.db.execute_unprepared(view).await.unwrap();
    assert_eq!(listed(producer(), &database.db).await, ["table-unsafe:books", "table-unsafe:notes"]);
}

async fn a_check_without_an_answer_is_repeated_and_shows_in_the_health(database: &TestDatabase) {
    create(&database.db, "shelves", &[]).await;
    create_books(database).await;
    let log = Log::of_all_threads();
    let db = connect(&database.url, 1).await;
    let only_connection = db.begin().await.unwrap();
    let release = async {
        until("the check times out", async || log.text().contains("weren't checked for risks")).await;
        only_connection.rollback().await.unwrap();
    };
    let started = tokio::join!(producer().start(&db), release).0.unwrap();
    let fails_with = |text| matches!(started.health().status(), HealthStatus::Failing { error, .. } if error.contains(text));
    assert!(fails_with("the entities weren't checked"), "{:?}", started.health().status());
    until("the risk is found", async || fails_with("cascades:books")).await;
    assert!(log.text().contains("the next start will fail"), "{}", log.text());
    started.shutdown().await.unwrap();
    db.close().await.unwrap();
}
