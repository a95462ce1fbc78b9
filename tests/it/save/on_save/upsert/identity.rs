use super::{
    payloads,
    users::{
        ActiveModel, Column, Entity, WAYS, assert_duplicate, by_mail, create, create_usual, exact_text, user,
    },
};
use outbox_seaorm::{Change, EventBuffer, WithEvents, on_save};
use outbox_tests::{
    database::{Backend, TestDatabase, connect, count},
    for_each_database,
    logins::Logins,
    statements::Statements,
};
use sea_orm::{ConnectionTrait, NotSet, Set, TransactionTrait, sea_query::OnConflict};

for_each_database! {
    a_conflict_in_another_index_is_an_error_and_changes_nothing,
    the_row_of_the_named_columns_wins_over_that_of_another_index,
    an_existing_row_needs_no_other_required_column,
    only_a_row_inside_a_partial_index_is_updated,
    an_index_that_the_server_prints_wrongly_selects_no_other_row on [mysql],
    a_model_means_the_partial_index_that_it_belongs_to on [sqlite, postgres], // MySQL has no partial indexes.
    an_index_on_an_expression_identifies_the_row,
    a_row_is_compared_as_its_index_compares_it,
    without_an_index_one_row_is_updated_and_several_are_refused,
    an_index_on_a_part_of_the_values_selects_no_other_row,
    a_further_column_of_the_index_keeps_tenants_apart,
    nulls_conflict_only_if_the_index_says_so,
    unset_columns_have_their_defaults,
    a_value_that_a_trigger_changes_finds_its_row on [postgres, mysql], // SQLite's triggers can't change a new row.
    the_indexes_are_those_of_the_table_in_the_entitys_schema on [sqlite, postgres], // On MySQL, it would be a shared database.
    an_upsert_through_a_view_finds_its_row on [postgres, mysql], // SQLite can't write to a view.
    an_existing_row_is_returned_without_the_privilege_to_update on [postgres],
    a_deferrable_constraint_does_not_prevent_an_upsert on [postgres],
    a_clause_without_a_target_takes_any_index_without_user_variables on [mysql],
    an_upsert_of_one_model_takes_no_snapshot_of_the_callers_transaction on [mysql],
}

async fn execute(database: &TestDatabase, sql: &str) {
    database.db.execute_unprepared(sql).await.unwrap();
}

/// The events, except those of the users that fill a set.
async fn changes(database: &TestDatabase) -> Vec<String> {
    payloads(database).await.into_iter().filter(|event| !event.contains("other")).collect()
}

async fn a_conflict_in_another_index_is_an_error_and_changes_nothing(database: &TestDatabase) {
    create_usual(database).await;
    by_mail(&database.db, [user("ann@a", "ann", "Ann")], &[]).await.unwrap();
    for way in WAYS {
        for update in [&[][..], &[Column::Name], &[Column::Name, Column::State]] {
            assert_duplicate(&way.upsert(database, user("eve@e", "ann", "Eve"), update).await, "nick");
            let same_key = ActiveModel { id: Set(1), ..user("eve@e", "eve", "Eve") };
            assert_duplicate(&way.upsert(database, same_key, update).await, "");
        }
    }
    assert_eq!((database.count("users").await, database.count("users WHERE name = 'Ann'").await), (1, 1));
    assert_eq!(payloads(database).await, ["+ann:Ann"]);
}

async fn the_row_of_the_named_columns_wins_over_that_of_another_index(database: &TestDatabase) {
    create_usual(database).await;
    by_mail(&database.db, [user("ann@a", "ann", "Ann"), user("bob@b", "bob", "Bob")], &[]).await.unwrap();
    for way in WAYS {
        let name = format!("{way:?}");
        let row = way.upsert(database, user("bob@b", "ann", &name), &[Column::Name]).await.unwrap();
        assert_eq!((row.id, &*row.nick, row.name), (2, "bob", name));
        assert_eq!(way.upsert(database, user("bob@b", "ann", "x"), &[]).await.unwrap().id, 2);
        assert_duplicate(&way.upsert(database, user("bob@b", "ann", "x"), &[Column::Nick]).await, "nick");
    }
    assert_eq!(database.count("users WHERE id = 1 AND name = 'Ann'").await, 1);
}

async fn an_existing_row_needs_no_other_required_column(database: &TestDatabase) {
    create_usual(database).await;
    by_mail(&database.db, [user("ann@a", "ann", "0")], &[]).await.unwrap();
    let renamed = |mail, name: &str| ActiveModel { nick: NotSet, ..user(mail, "", name) };
    for (way, name) in WAYS.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(way.upsert(database, renamed("ann@a", name), &[Column::Name]).await.unwrap().name, name);
        assert_eq!(way.upsert(database, renamed("ann@a", "x"), &[]).await.unwrap().name, name);
        let error = way.upsert(database, renamed("new@n", name), &[Column::Name]).await.unwrap_err();
        assert!(error.to_string().contains("nick"), "{error}");
    }
    assert_eq!(changes(database).await, ["+ann:0", "ann:0>ann:1", "ann:1>ann:2", "ann:2>ann:3"]);
}

/// MySQL's tables imitate a partial index in several ways. MariaDB has no indexes on expressions.
async fn only_a_row_inside_a_partial_index_is_updated(database: &TestDatabase) {
    let indexes: &[&str] = match database.backend {
        Backend::MySql => &[
            "ALTER TABLE users ADD live VARCHAR(99) AS (IF(state = 'gone''é', NULL, mail)) STORED UNIQUE",
            "ALTER TABLE users ADD live INT AS (IF(state = 'live', 0, LENGTH(name))) VIRTUAL, ADD UNIQUE (mail, live)",
            "ALTER TABLE users /*!80013 ADD UNIQUE ((IF(state = 'gone''é', NULL, mail))) */ /*M! ADD UNIQUE (mail, state) */",
        ],
        _ => &["CREATE UNIQUE INDEX live ON users (mail) WHERE state <> 'gone''é'"],
    };
    for index in indexes {
        create(database, exact_text(database), index).await;
        for (number, way) in WAYS.into_iter().enumerate() {
            let mail = format!("{number}@a");
            let gone = format!(
                "INSERT INTO users (mail, nick, name, state) VALUES ('{mail}', 'gone{number}', 'old', 'gone''é')"
            );
            execute(database, &gone).await;
            let taken = user(&mail, &format!("gone{number}"), "x");
            assert_duplicate(&way.upsert(database, taken, &[Column::Name]).await, "nick");
            let new = way.upsert(database, user(&mail, &mail, "new"), &[Column::Name]).await.unwrap();
            let renamed = ActiveModel { nick: NotSet, ..user(&mail, "", "renamed") };
            for model in [user(&mail, "unused", "renamed"), renamed] {
                let row = way.upsert(database, model, &[Column::Name]).await.unwrap();
                assert_eq!((row.id, &*row.name, &*row.state), (new.id, "renamed", "live"), "{index}");
            }
        }
        assert_eq!(database.count("users WHERE name = 'old' AND state <> 'live'").await, 3, "{index}");
        execute(database, "DROP TABLE users").await;
    }
}

async fn an_index_that_the_server_prints_wrongly_selects_no_other_row(database: &TestDatabase) {
    let index = "ALTER TABLE users /*!80013 ADD UNIQUE ((IF(state = '🗑', NULL, mail))) */
        /*M! ADD live VARCHAR(99) AS (IF(state = '?', NULL, mail)) UNIQUE */";
    create(database, exact_text(database), index).await;
    let gone = "INSERT INTO users (mail, nick, name, state) VALUES ('a', 'gone', 'old', /*!80013 '🗑' */ /*M! '?' */)";
    execute(database, gone).await;
    for (way, name) in WAYS.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(way.upsert(database, user("a", name, name), &[Column::Name]).await.unwrap().id, 2);
    }
    assert_eq!(changes(database).await, ["+1:1", "1:1>1:2", "1:2>1:3"]);
}

async fn a_model_means_the_partial_index_that_it_belongs_to(database: &TestDatabase) {
    let index = |state| format!("CREATE UNIQUE INDEX {state} ON users (mail) WHERE users.state = '{state}';");
    create(database, exact_text(database), &(index("staff") + &index("guest"))).await;
    let model = |state: &str, name| ActiveModel { state: Set(state.into()), ..user("ann@a", state, name) };
    for (state, name, id) in [("staff", "1", 1), ("guest", "2", 2), ("staff", "3", 1), ("guest", "4", 2)] {
        assert_eq!(by_mail(&database.db, [model(state, name)], &[Column::Name]).await.unwrap()[0].id, id);
    }
    assert_eq!(payloads(database).await, ["+staff:1", "+guest:2", "staff:1>staff:3", "guest:2>guest:4"]);
}

/// Checks that each spelling of a mail means the same row.
async fn assert_ignores_case(database: &TestDatabase) {
    let ann = by_mail(&database.db, [user("Ann@a", "ann", "0")], &[]).await.unwrap().remove(0);
    for way in WAYS {
        for mail in ["Ann@a", "ANN@A"] {
            let name = format!("{mail}{way:?}");
            let row = way.upsert(database, user(mail, "unused", &name), &[Column::Name]).await.unwrap();
            assert_eq!((row.id, &row.mail, &row.name), (ann.id, &ann.mail, &name));
            let without_nick = ActiveModel { nick: NotSet, ..user(mail, "", "x") };
            assert_eq!(way.upsert(database, without_nick, &[]).await.unwrap(), row);
        }
        assert_duplicate(&way.upsert(database, user("eve@e", "ann", "Eve"), &[]).await, "nick");
    }
    let models = [user("bob@b", "bob", "1"), user("BOB@B", "x", "2"), user("Bob@b", "y", "3")];
    let rows = by_mail(&database.db, models, &[Column::Name]).await.unwrap();
    assert_eq!(
        rows.iter().map(|row| (row.id, &*row.name)).collect::<Vec<_>>(),
        ["1", "2", "3"].map(|name| (rows[0].id, name))
    );
}

async fn an_index_on_an_expression_identifies_the_row(database: &TestDatabase) {
    let index = match database.backend {
        Backend::MySql => {
            "ALTER TABLE users /*!80013 ADD UNIQUE ((lower(mail))) */ /*M! ADD lowered VARCHAR(99) AS (lower(mail)) UNIQUE */"
        }
        _ => "CREATE UNIQUE INDEX lowered ON users (lower(mail) DESC)",
    };
    create(database, exact_text(database), index).await;
    assert_ignores_case(database).await;
}

async fn a_row_is_compared_as_its_index_compares_it(database: &TestDatabase) {
    let (mail, index) = match database.backend {
        Backend::Postgres => {
            execute(database, "CREATE EXTENSION IF NOT EXISTS citext").await;
            ("citext UNIQUE", "")
        }
        Backend::MySql => ("VARCHAR(99) COLLATE utf8mb4_unicode_ci UNIQUE", ""),
        Backend::Sqlite => ("TEXT", "CREATE UNIQUE INDEX mails ON users (mail COLLATE NOCASE)"),
    };
    create(database, mail, index).await;
    assert_ignores_case(database).await;
}

async fn without_an_index_one_row_is_updated_and_several_are_refused(database: &TestDatabase) {
    create(database, exact_text(database), "").await;
    for (way, name) in WAYS.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(way.upsert(database, user("ann@a", name, name), &[Column::Name]).await.unwrap().id, 1);
    }
    execute(database, "INSERT INTO users (mail, nick, name) VALUES ('ann@a', 'twin', 'Twin')").await;
    for way in WAYS {
        let error = way.upsert(database, user("ann@a", "x", "x"), &[Column::Name]).await.unwrap_err();
        assert!(error.to_string().contains("`on_conflict_with`"), "{error}");
    }
    assert_eq!(changes(database).await, ["+1:1", "1:1>1:2", "1:2>1:3"]);
}

async fn an_index_on_a_part_of_the_values_selects_no_other_row(database: &TestDatabase) {
    let is_mysql = database.backend == Backend::MySql;
    let index = format!("CREATE UNIQUE INDEX mails ON users (mail{})", if is_mysql { "(3)" } else { "" });
    create(database, exact_text(database), &index).await;
    let db = &database.db;
    by_mail(db, [user("ann@a", "ann", "Ann")], &[]).await.unwrap();
    let by_both = |nick| {
        let upsert = Entity::insert_with_events([user("ann@a", nick, "new")]);
        upsert.on_conflict([Column::Mail, Column::Nick], [Column::Name]).exec(db)
    };
    assert_duplicate(&by_both("eve").await, "mail");
    by_both("ann").await.unwrap();
    for way in WAYS.into_iter().filter(|_| is_mysql) {
        assert_duplicate(&way.upsert(database, user("ann@elsewhere", "eve", "x"), &[Column::Name]).await, "");
    }
    assert_eq!(payloads(database).await, ["+ann:Ann", "ann:Ann>ann:new"]);
}

async fn a_further_column_of_the_index_keeps_tenants_apart(database: &TestDatabase) {
    create(database, exact_text(database), "CREATE UNIQUE INDEX tenants ON users (state, mail)").await;
    let of = |tenant: &str, name| ActiveModel { state: Set(tenant.into()), ..user("ann@a", tenant, name) };
    by_mail(&database.db, [of("first", "untouched")], &[]).await.unwrap();
    for way in WAYS {
        let tenant = format!("{way:?}");
        let new = way.upsert(database, of(&tenant, "new"), &[Column::Name]).await.unwrap();
        let renamed = way.upsert(database, of(&tenant, "renamed"), &[Column::Name]).await.unwrap();
        assert_eq!((renamed.id, renamed.state, &*renamed.name), (new.id, tenant, "renamed"));
    }
    assert_eq!(database.count("users WHERE state = 'first' AND name = 'untouched'").await, 1);
}

async fn nulls_conflict_only_if_the_index_says_so(database: &TestDatabase) {
    create_usual(database).await;
    let models = || ["a", "b", "c"].map(|name| ActiveModel { mail: Set(None), ..user("", name, name) });
    let ids = async |update| {
        by_mail(&database.db, models(), update).await.unwrap().iter().map(|row| row.id).collect::<Vec<_>>()
    };
    assert_eq!(ids(&[Column::Name]).await, [1, 2, 3]);
    assert_duplicate(&by_mail(&database.db, models(), &[]).await, "nick");
    let index = match database.backend {
        Backend::MySql => "ALTER TABLE users ADD filled VARCHAR(99) AS (COALESCE(mail, '')) UNIQUE",
        // PostgreSQL 15 has added the option.
        Backend::Postgres
            if database.count("pg_attribute WHERE attname = 'indnullsnotdistinct'").await > 0 =>
        {
            "CREATE UNIQUE INDEX filled ON users (mail) NULLS NOT DISTINCT"
        }
        _ => "CREATE UNIQUE INDEX filled ON users (COALESCE(mail, ''))",
    };
    execute(database, "DROP TABLE users").await;
    create(database, exact_text(database), index).await;
    let updated = ids(&[Column::Name]).await;
    assert_eq!(updated, [updated[0]; 3]);
    assert_eq!(ids(&[]).await, updated);
    assert_eq!(payloads(database).await[3..], ["+a:a", "a:a>a:b", "a:b>a:c"]);
}

async fn unset_columns_have_their_defaults(database: &TestDatabase) {
    create(database, "VARCHAR(99) DEFAULT 'nobody' UNIQUE", "").await;
    let unnamed = |name| ActiveModel { mail: NotSet, ..user("", name, name) };
    for (way, name) in WAYS.into_iter().zip(["1", "2", "3"]) {
        let row = way.upsert(database, unnamed(name), &[Column::Name]).await.unwrap();
        assert_eq!((row.id, &*row.name), (1, name));
        assert_eq!(way.upsert(database, unnamed("x"), &[]).await.unwrap(), row);
        execute(database, "UPDATE users SET state = 'blocked' WHERE id = 1").await;
        assert_eq!(way.upsert(database, user("nobody", "x", "x"), &[Column::State]).await.unwrap(), row);
    }
    let generated = Entity::insert_with_events([user("a@a", "a", "a"), user("b@b", "b", "b")]);
    assert_eq!(
        generated.on_conflict([Column::Id], [Column::Name]).exec(&database.db).await.unwrap().len(),
        2
    );
}

async fn a_value_that_a_trigger_changes_finds_its_row(database: &TestDatabase) {
    create_usual(database).await;
    let trigger = "CREATE TRIGGER lowered BEFORE INSERT ON users FOR EACH ROW";
    let sql = match database.backend {
        Backend::Postgres => format!(
            "CREATE FUNCTION lowered() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.mail = lower(NEW.mail); RETURN NEW; END';
            {trigger} EXECUTE FUNCTION lowered()"
        ),
        _ => format!("{trigger} SET NEW.mail = lower(NEW.mail)"),
    };
    execute(database, &sql).await;
    for (way, name) in WAYS.into_iter().zip(["1", "2", "3"]) {
        let row = way.upsert(database, user("ANN@A", name, name), &[Column::Name]).await.unwrap();
        assert_eq!((row.id, &*row.name), (1, name));
        assert_eq!(way.upsert(database, user("ANN@A", "x", "x"), &[]).await.unwrap(), row);
        assert_duplicate(&way.upsert(database, user("EVE@E", "1", "x"), &[Column::Name]).await, "nick");
    }
    let models = [user("BOB@B", "bob", "4"), user("ANN@A", "x", "5"), user("CAT@C", "cat", "6")];
    let rows = by_mail(&database.db, models, &[Column::Name]).await.unwrap();
    assert_eq!(rows.iter().map(|row| &*row.nick).collect::<Vec<_>>(), ["bob", "1", "cat"]);
    assert_eq!(changes(database).await, ["+1:1", "1:1>1:2", "1:2>1:3", "+bob:4", "1:3>1:5", "+cat:6"]);
    let clause = OnConflict::column(Column::Mail).update_column(Column::Name).to_owned();
    let models = [user("dan@d", "dan", "7"), user("BOB@B", "x", "8"), user("cat@c", "y", "9")];
    Entity::insert_with_events(models).on_conflict_with(clause).exec(&database.db).await.unwrap();
    assert_eq!(changes(database).await[6..], ["+dan:7", "bob:4>bob:8", "cat:6>cat:9"]);
}

async fn an_upsert_through_a_view_finds_its_row(database: &TestDatabase) {
    create_usual(database).await;
    execute(database, "ALTER TABLE users RENAME TO people; CREATE VIEW users AS SELECT * FROM people").await;
    for (way, name) in WAYS.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(way.upsert(database, user("ann@a", name, name), &[Column::Name]).await.unwrap().id, 1);
        assert_duplicate(&way.upsert(database, user("eve@e", "1", "x"), &[Column::Name]).await, "nick");
    }
    assert_eq!(changes(database).await, ["+1:1", "1:1>1:2", "1:2>1:3"]);
}

async fn an_existing_row_is_returned_without_the_privilege_to_update(database: &TestDatabase) {
    create_usual(database).await;
    let logins = Logins::create(database).await;
    execute(database, &format!("GRANT SELECT, INSERT ON users TO {}", logins.login("producer"))).await;
    let db = logins.connect("producer").await;
    for _ in 0..2 {
        let rows =
            by_mail(&db, [user("ann@a", "ann", "Ann"), user("bob@b", "bob", "Bob")], &[]).await.unwrap();
        assert_eq!((rows[0].id, rows[1].id), (1, 2));
    }
    db.close().await.unwrap();
    execute(database, "DROP TABLE users").await;
    logins.drop().await;
}

async fn a_deferrable_constraint_does_not_prevent_an_upsert(database: &TestDatabase) {
    for (mail, further) in
        [("TEXT UNIQUE DEFERRABLE", ""), ("TEXT UNIQUE", "ALTER TABLE users ADD UNIQUE (inviter) DEFERRABLE")]
    {
        create(database, mail, further).await;
        for way in WAYS {
            let mail = format!("{way:?}");
            let new = way.upsert(database, user(&mail, &mail, "new"), &[Column::Name]).await.unwrap();
            assert_eq!(
                way.upsert(database, user(&mail, "x", "x"), &[Column::Name]).await.unwrap().id,
                new.id
            );
            assert_duplicate(&way.upsert(database, user("eve@e", &mail, "x"), &[]).await, "nick");
        }
        execute(database, "DROP TABLE users").await;
    }
}

/// MySQL has deprecated assigning them in an expression.
async fn a_clause_without_a_target_takes_any_index_without_user_variables(database: &TestDatabase) {
    let index = "ALTER TABLE users ADD live VARCHAR(99) AS (IF(state = 'gone', NULL, lower(mail))) UNIQUE";
    create(database, exact_text(database), index).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    // A column of the index that a model omits can only be read from a variable.
    let user = |mail, nick, name| ActiveModel { state: Set("live".into()), ..user(mail, nick, name) };
    let same_key = ActiveModel { id: Set(1), ..user("z@z", "z", "4") };
    let models = [user("ann@a", "ann", "1"), user("eve@e", "ann", "2"), user("ANN@A", "x", "3"), same_key];
    let clause = OnConflict::new().update_column(Column::Name).to_owned();
    Entity::insert_with_events(models).on_conflict_with(clause).exec(&db).await.unwrap();
    assert_eq!(payloads(database).await, ["+ann:1", "ann:1>ann:2", "ann:2>ann:3", "ann:3>ann:4"]);
    let tx = db.begin().await.unwrap();
    by_mail(&tx, [user("ANN@A", "x", "5")], &[Column::Name]).await.unwrap();
    assert_duplicate(&by_mail(&tx, [user("eve@e", "ann", "6")], &[Column::Name]).await, "nick");
    tx.commit().await.unwrap();
    assert_eq!(statements.take().into_iter().filter(|sql| sql.contains(":=")).collect::<Vec<_>>(), [""; 0]);
    db.close().await.unwrap();
}

async fn an_upsert_of_one_model_takes_no_snapshot_of_the_callers_transaction(database: &TestDatabase) {
    create(database, "VARCHAR(99) UNIQUE", "CREATE TABLE unrelated (id INT PRIMARY KEY)").await;
    let tx = database.db.begin().await.unwrap();
    for name in ["new", "renamed"] {
        by_mail(&tx, [user("ann@a", "ann", name)], &[Column::Name]).await.unwrap();
    }
    execute(database, "INSERT INTO unrelated VALUES (1)").await;
    assert_eq!(count(&tx, "unrelated").await, Ok(1));
    tx.commit().await.unwrap();
}

/// Is in another schema than the table `users` of the same name, which has other indexes.
mod archived {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(schema_name = "Archive", table_name = "users")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub mail: String,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}
}

#[on_save(entity = archived, name = "archived")]
fn archived_events(_: Change<'_, archived::Model>, _: &mut EventBuffer<archived::Model>) {}

async fn the_indexes_are_those_of_the_table_in_the_entitys_schema(database: &TestDatabase) {
    create_usual(database).await;
    let db = connect(&database.url, 1).await;
    let (schema, index) = match database.backend {
        Backend::Postgres => (r#"CREATE SCHEMA "Archive""#, r#"live ON "Archive".users"#),
        _ => ("ATTACH ':memory:' AS Archive", "Archive.live ON users"),
    };
    let sql = format!(
        r#"{schema}; CREATE TABLE "Archive".users (id INT PRIMARY KEY, mail TEXT); CREATE UNIQUE INDEX {index} (mail) WHERE id > 1;
        INSERT INTO "Archive".users VALUES (1, 'a'), (2, 'a')"#
    );
    db.execute_unprepared(&sql).await.unwrap();
    let upsert =
        archived::Entity::insert_with_events([archived::ActiveModel { id: Set(3), mail: Set("a".into()) }]);
    assert_eq!(upsert.on_conflict([archived::Column::Mail], []).exec(&db).await.unwrap()[0].id, 2);
    db.close().await.unwrap();
}
