use super::{
    create_wares, execute, take_events, ware,
    ware::{ActiveModel, Column, Entity, Model},
};
use outbox_seaorm::WithEvents;
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_database,
    logins::LimitedLogin,
    statements::Statements,
};
use sea_orm::{DatabaseConnection, DbErr, NotSet, TransactionTrait, sea_query::OnConflict};

for_each_database! {
    a_default_selects_the_tenant,
    a_generated_tenant_needs_a_complete_model on [sqlite, postgres], // MySQL shows its formula.
    a_trigger_selects_the_tenant on [postgres, mysql], // SQLite's triggers can't change a new row.
    a_trigger_that_finds_no_single_tenant_selects_no_row on [postgres, mysql],
    a_required_tenant_that_nothing_sets_is_an_error,
    an_equal_prefix_selects_no_row on [mysql],
    a_clause_does_not_update_the_row_of_any_tenant on [mysql],
    a_trigger_selects_the_tenant_in_a_conditional_index on [mysql],
    a_default_keeps_an_upsert_in_sets on [sqlite, postgres], // MySQL can hide a table's triggers.
    row_level_security_keeps_working on [postgres],
    without_strict_mode_a_trigger_or_an_enum_selects_the_tenant on [mysql],
}

async fn upsert(
    db: &impl outbox_seaorm::OutboxConnection,
    models: &[ActiveModel],
) -> Result<Vec<Model>, DbErr> {
    Entity::insert_with_events(models.to_vec()).on_conflict([Column::Sku], [Column::Price]).exec(db).await
}

fn partial(sku: &str, price: i32) -> ActiveModel {
    ActiveModel { name: NotSet, ..ware(sku, price) }
}

async fn add_rows_of_tenant_one(database: &TestDatabase, column: &str) {
    let rows = "(1, 'a', 'x', 0), (1, 'b', 'y', 0), (1, 'c', 'z', 0)";
    execute(&database.db, &format!("INSERT INTO wares ({column}, sku, name, price) VALUES {rows}")).await;
}

async fn add_trigger(database: &TestDatabase, assignment: &str) {
    let trigger = "CREATE TRIGGER assign BEFORE INSERT ON wares FOR EACH ROW";
    let sql = match database.backend {
        Backend::Postgres => format!(
            "CREATE OR REPLACE FUNCTION assign() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.{assignment}; RETURN NEW; END';
             {trigger} EXECUTE FUNCTION assign()"
        ),
        _ => format!("{trigger} SET NEW.{assignment}"),
    };
    execute(&database.db, &sql).await;
}

/// Upserts in each way, and checks that only rows of tenant 2 are written and returned.
async fn assert_writes_tenant_two(database: &TestDatabase, column: &str, case: &str) {
    // Prepared statements don't survive a new definition of their table.
    let db = &connect(&database.url, 1).await;
    let error = upsert(db, &[partial("a", 9)]).await.expect_err(case);
    assert!(error.to_string().contains("name"), "{case}: {error}");
    upsert(db, &[ware("a", 1)]).await.expect(case);
    upsert(db, &[ware("a", 2)]).await.expect(case);
    let tx = db.begin().await.unwrap();
    upsert(&tx, &[partial("a", 3)]).await.expect(case);
    tx.commit().await.unwrap();
    upsert(db, &[ware("b", 4), ware("a", 5), ware("c", 6)]).await.expect(case);
    let rows = upsert(db, &[partial("b", 7), partial("c", 8)]).await.expect(case);
    let existing = Entity::insert_with_events([ware("b", 9)]).on_conflict([Column::Sku], []);
    assert_eq!(existing.exec(db).await.expect(case), rows[..1], "{case}");
    assert_eq!(take_events(database).await, ["+1", "1>2", "2>3", "+4", "3>5", "+6", "4>7", "6>8"], "{case}");
    assert_eq!(database.count(&format!("wares WHERE {column} = 1 AND price = 0")).await, 3, "{case}");
    assert_eq!(database.count(&format!("wares WHERE {column} = 2 AND name = sku")).await, 3, "{case}");
    db.close_by_ref().await.unwrap();
}

const COMPUTED_TENANT: &str = "shop INT DEFAULT 2, tenant INT GENERATED ALWAYS AS (shop + 1) STORED";

async fn a_generated_tenant_needs_a_complete_model(database: &TestDatabase) {
    create_wares(database, &format!("{COMPUTED_TENANT}, UNIQUE (tenant, sku)")).await;
    add_rows_of_tenant_one(database, "shop").await;
    for price in [1, 2] {
        upsert(&database.db, &[ware("a", price)]).await.unwrap();
    }
    let error = upsert(&database.db, &[partial("a", 3)]).await.unwrap_err();
    assert!(error.to_string().contains("name"), "{error}");
    assert_eq!(take_events(database).await, ["+1", "1>2"]);
}

async fn a_default_selects_the_tenant(database: &TestDatabase) {
    let index = |name, rest| format!("CREATE UNIQUE INDEX {name} ON wares {rest};");
    let mut cases = vec![
        ("tenant", "tenant INT NOT NULL DEFAULT 2", index("i", "(tenant, sku)")),
        ("tenant", "tenant INT DEFAULT (abs(-2)), UNIQUE (name)", index("i", "(sku, tenant)")),
        // The entity has no such column.
        ("shop", "tenant INT, shop INT NOT NULL DEFAULT 2", index("i", "(shop, sku)")),
    ];
    if database.backend == Backend::MySql {
        cases.push(("tenant", "tenant INT DEFAULT 2", index("i", "(tenant, sku(5))")));
        cases.push(("shop", COMPUTED_TENANT, index("i", "(tenant, sku)")));
    } else {
        cases.push(("shop", "tenant INT, shop INT DEFAULT 2", index("i", "(COALESCE(shop, 0), sku)")));
        let each = index("i", "(sku) WHERE tenant = 1") + &index("j", "(sku) WHERE tenant = 2");
        cases.push(("tenant", "tenant INT DEFAULT 2", each));
    }
    for (column, definition, index) in cases {
        create_wares(database, definition).await;
        // The query makes a connection to SQLite reload the schema.
        execute(&database.db, &format!("SELECT 1 FROM wares; {index}")).await;
        add_rows_of_tenant_one(database, column).await;
        assert_writes_tenant_two(database, column, &format!("{definition}; {index}")).await;
    }
}

async fn a_trigger_selects_the_tenant(database: &TestDatabase) {
    for (column, definition) in [
        ("tenant", "tenant INT NOT NULL"),
        ("tenant", "tenant INT, UNIQUE (name)"),
        ("tenant", "tenant INT NOT NULL DEFAULT 1"),
        ("shop", "tenant INT, shop INT NOT NULL DEFAULT 1"),
    ] {
        create_wares(database, &format!("{definition}, UNIQUE ({column}, sku)")).await;
        add_rows_of_tenant_one(database, column).await;
        add_trigger(database, &format!("{column} = 2")).await;
        assert_writes_tenant_two(database, column, definition).await;
        let clause = OnConflict::columns([column, "sku"]).update_column(Column::Price).to_owned();
        let insert = Entity::insert_with_events([ware("a", 1), ware("b", 2)]);
        insert.on_conflict_with(clause).exec(&database.db).await.expect(definition);
        assert_eq!(take_events(database).await, ["5>1", "7>2"], "{definition}");
    }
}

async fn a_trigger_that_finds_no_single_tenant_selects_no_row(database: &TestDatabase) {
    // The session has no tenant; the tenant depends on a column that the model lacks; the entity lacks a required column.
    for (assignment, tenant, shop, sku) in [
        ("NULL", "NOT NULL", "", "b"),
        ("length(NEW.name)", "NOT NULL", "", "a"),
        ("length(NEW.name)", "NOT NULL", "", "b"),
        ("length(NEW.name)", "NULL", "", "b"),
        ("length(NEW.name)", "NOT NULL DEFAULT 1", "", "b"),
        ("2", "NOT NULL", "NOT NULL", "b"),
    ] {
        create_wares(database, &format!("tenant INT {tenant}, shop INT {shop}, UNIQUE (tenant, sku)")).await;
        let rows = "(1, 'a', 'x', 0, 0), (2, 'a', 'xx', 0, 0), (1, 'b', 'x', 0, 0)";
        execute(&database.db, &format!("INSERT INTO wares (tenant, sku, name, price, shop) VALUES {rows}"))
            .await;
        add_trigger(database, &format!("tenant = {assignment}")).await;
        upsert(&database.db, &[partial(sku, 1)]).await.expect_err(&format!("{assignment}, {tenant}"));
        assert_eq!(database.count("wares WHERE price = 0").await, 3);
    }
}

async fn a_required_tenant_that_nothing_sets_is_an_error(database: &TestDatabase) {
    let is_mysql = database.backend == Backend::MySql;
    let plain = "tenant INT NOT NULL, UNIQUE (sku, tenant)";
    let mut cases = vec![
        ("tenant", plain, None),
        ("shop", "tenant INT, shop INT NOT NULL, UNIQUE (shop, sku)", None),
        (
            "tenant",
            "tenant INT NOT NULL, live INT GENERATED ALWAYS AS (NULLIF(tenant, price - 1)) STORED, UNIQUE (live, sku)",
            None,
        ),
    ];
    if database.backend != Backend::Sqlite {
        cases.push(("tenant", plain, Some("name = lower(NEW.name)")));
    }
    for (column, definition, trigger) in cases {
        create_wares(database, definition).await;
        add_rows_of_tenant_one(database, column).await;
        if let Some(trigger) = trigger {
            add_trigger(database, trigger).await;
        }
        let mut sessions = vec![connect(&database.url, 1).await];
        if is_mysql {
            sessions.push(lax_session(database).await);
        }
        for db in sessions {
            for models in [&[ware("a", 1)][..], &[ware("a", 1), ware("b", 1)], &[ware("x", 1), ware("y", 1)]]
            {
                let error = upsert(&db, models).await.expect_err(definition);
                assert!(error.to_string().contains(column), "{definition}: {error}");
            }
            let tx = db.begin().await.unwrap();
            upsert(&tx, &[partial("a", 1)]).await.expect_err(definition);
            tx.commit().await.unwrap();
            db.close().await.unwrap();
        }
        assert_eq!((database.count("wares").await, database.count("wares WHERE price = 0").await), (3, 3));
    }
    assert_eq!(take_events(database).await, [""; 0]);
}

async fn a_trigger_selects_the_tenant_in_a_conditional_index(database: &TestDatabase) {
    let definition =
        "tenant INT NOT NULL DEFAULT 1, live INT AS (IF(price < 0, NULL, tenant)) STORED, UNIQUE (live, sku)";
    create_wares(database, definition).await;
    add_rows_of_tenant_one(database, "tenant").await;
    add_trigger(database, "tenant = 2").await;
    assert_writes_tenant_two(database, "tenant", definition).await;
}

async fn an_equal_prefix_selects_no_row(database: &TestDatabase) {
    create_wares(database, "tenant INT DEFAULT 1, UNIQUE (tenant, sku(1))").await;
    add_rows_of_tenant_one(database, "tenant").await;
    assert!(upsert(&database.db, &[ware("ab", 1)]).await.unwrap_err().sql_err().is_some());
}

async fn a_clause_does_not_update_the_row_of_any_tenant(database: &TestDatabase) {
    create_wares(
        database,
        "tenant INT NOT NULL, live INT AS (IF(price < 0, NULL, tenant)) STORED, UNIQUE (live, sku)",
    )
    .await;
    add_rows_of_tenant_one(database, "tenant").await;
    add_trigger(database, "tenant = 2").await;
    for price in [1, 2] {
        let clause = OnConflict::new().update_column(Column::Price).to_owned();
        Entity::insert_with_events([ware("a", price)])
            .on_conflict_with(clause)
            .exec(&database.db)
            .await
            .unwrap();
    }
    assert_eq!(take_events(database).await, ["+1", "1>2"]);
}

async fn a_default_keeps_an_upsert_in_sets(database: &TestDatabase) {
    create_wares(database, "tenant INT DEFAULT (abs(-2)), UNIQUE (tenant, sku)").await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for price in [1, 2] {
        upsert(&db, &(0..20).map(|sku| ware(&sku.to_string(), price)).collect::<Vec<_>>()).await.unwrap();
        assert!(statements.take().len() <= 8);
    }
    assert_eq!(database.count("wares WHERE price = 2 AND id <= 20").await, 20);
    db.close().await.unwrap();
}

async fn row_level_security_keeps_working(database: &TestDatabase) {
    let tenant = "current_setting($$app.tenant$$)::int";
    for default in [tenant, "NULL"] {
        create_wares(database, &format!("tenant INT NOT NULL DEFAULT {default}, UNIQUE (tenant, sku)")).await;
        add_rows_of_tenant_one(database, "tenant").await;
        if default != tenant {
            add_trigger(database, &format!("tenant = {tenant}")).await;
        }
        let policy = format!(
            "ALTER TABLE wares ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON wares USING (tenant = {tenant})"
        );
        execute(&database.db, &policy).await;
        let login = LimitedLogin::create(database, 5).await;
        let db = connect(&login.url, 1).await;
        for (tenant, model) in [(2, ware("a", 1)), (1, partial("a", 2)), (2, partial("a", 3))] {
            execute(&db, &format!("SET app.tenant = {tenant}")).await;
            assert_eq!(upsert(&db, &[model]).await.unwrap()[0].tenant, Some(tenant));
        }
        assert_eq!(take_events(database).await, ["+1", "0>2", "1>3"]);
        db.close().await.unwrap();
        login.drop().await;
    }
}

/// Opens a session without strict mode, in which an INSERT gives a required column the zero of its type.
async fn lax_session(database: &TestDatabase) -> DatabaseConnection {
    let db = connect(&database.url, 1).await;
    execute(&db, "SET sql_mode = 'NO_ENGINE_SUBSTITUTION'").await;
    db
}

async fn without_strict_mode_a_trigger_or_an_enum_selects_the_tenant(database: &TestDatabase) {
    for (shop, trigger, expected) in [
        ("INT", Some("shop = 0"), Some("0")),
        ("INT", Some("shop = COALESCE(NEW.shop, 2)"), Some("2")),
        ("ENUM('first', 'other')", None, Some("first")),
        // The session has no tenant.
        ("INT", Some("shop = COALESCE(NEW.shop, @shop)"), None),
        // The trigger sets only one of two columns.
        ("INT NOT NULL, aisle INT", Some("shop = 2"), None),
    ] {
        let index = if shop.contains("aisle") { "shop, aisle, sku" } else { "shop, sku" };
        create_wares(database, &format!("tenant INT, shop {shop} NOT NULL, UNIQUE ({index})")).await;
        let db = &lax_session(database).await;
        let other = if trigger.is_some() { "1" } else { "'other'" };
        execute(db, &format!("INSERT INTO wares (shop, sku, name, price) VALUES ({other}, 'a', 'x', 0)"))
            .await;
        if let Some(trigger) = trigger {
            add_trigger(database, trigger).await;
        }
        for model in [ware("a", 1), ware("a", 3), partial("a", 2)] {
            assert_eq!(upsert(db, &[model]).await.is_ok(), expected.is_some(), "{shop} {trigger:?}");
        }
        let own = format!("wares WHERE price = 2 AND shop = '{}'", expected.unwrap_or("9"));
        let counts = (database.count(&own).await, database.count("wares WHERE price = 0").await);
        assert_eq!(counts, (i64::from(expected.is_some()), 1), "{shop} {trigger:?}");
        db.close_by_ref().await.unwrap();
    }
}
