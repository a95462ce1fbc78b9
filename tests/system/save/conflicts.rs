use super::{
    create_wares, execute, take_events, ware,
    ware::{ActiveModel, Column, Entity, Model},
};
use outbox_seaorm::{SaveError, WithEvents, without_events};
use outbox_tests::{
    database::{Backend, TestDatabase, count},
    for_each_database,
    wait::until,
};
use sea_orm::{
    DatabaseTransaction, DbErr, IsolationLevel, Set, TransactionTrait,
    sea_query::{Expr, OnConflict},
};
use std::cell::Cell;

for_each_database! {
    a_model_outside_a_partial_index_is_inserted,
    a_default_or_a_trigger_can_put_a_model_outside_a_partial_index,
    a_clause_acts_only_on_a_conflict_in_its_target,
    a_clause_that_mysql_would_not_follow_is_refused on [mysql],
    concurrent_upserts_without_a_unique_index_insert_one_row on [postgres, mysql], // SQLite has one writer.
    concurrent_imports_without_a_unique_index_insert_one_row on [postgres, mysql],
}

/// Creates the table with a unique index on the `sku` of the rows that meet a condition.
async fn create_with_partial_index(database: &TestDatabase, tenant: &str, condition: &str) {
    create_wares(database, tenant).await;
    let index = match database.backend {
        Backend::MySql => {
            format!("ALTER TABLE wares ADD live VARCHAR(20) AS (IF({condition}, sku, NULL)) STORED UNIQUE")
        }
        // The query makes a connection to SQLite reload the schema.
        _ => format!("SELECT 1 FROM wares; CREATE UNIQUE INDEX live ON wares (sku) WHERE {condition}"),
    };
    execute(
        &database.db,
        &format!("{index}; INSERT INTO wares (tenant, sku, name, price) VALUES (1, 'a', 'a', 0)"),
    )
    .await;
}

async fn upsert(database: &TestDatabase, unique: &[Column], models: Vec<ActiveModel>) -> Vec<Model> {
    let db = database.connect().await;
    let rows =
        Entity::insert_with_events(models).on_conflict(unique.to_vec(), [Column::Price]).exec(&db).await;
    db.close().await.unwrap();
    rows.unwrap()
}

async fn a_model_outside_a_partial_index_is_inserted(database: &TestDatabase) {
    let mut targets = vec![&[Column::Sku][..]];
    if database.backend != Backend::MySql {
        targets.push(&[Column::Sku, Column::Name]);
    }
    for unique in targets {
        create_with_partial_index(database, "tenant INT", "price >= 0").await;
        upsert(database, unique, vec![ware("a", -1)]).await;
        upsert(database, unique, vec![ware("b", 1), ware("a", -2), ware("a", 2)]).await;
        assert_eq!(take_events(database).await, ["+-1", "+1", "+-2", "0>2"], "{unique:?}");
    }
}

async fn a_default_or_a_trigger_can_put_a_model_outside_a_partial_index(database: &TestDatabase) {
    let trigger = "CREATE TRIGGER assign BEFORE INSERT ON wares FOR EACH ROW";
    let trigger = match database.backend {
        Backend::Postgres => Some(format!(
            "CREATE FUNCTION assign() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.tenant = 2; RETURN NEW; END';
             {trigger} EXECUTE FUNCTION assign()"
        )),
        Backend::MySql => Some(format!("{trigger} SET NEW.tenant = 2")),
        Backend::Sqlite => None,
    };
    let with_trigger = trigger.as_ref().map(|trigger| (1, Some(trigger), ["+1", "+2", "+3"]));
    let without = [(1, None, ["0>1", "+2", "1>3"]), (2, None, ["+1", "+2", "+3"])];
    for (default, trigger, expected) in without.into_iter().chain(with_trigger) {
        create_with_partial_index(database, &format!("tenant INT DEFAULT {default}"), "tenant = 1").await;
        if let Some(trigger) = trigger {
            execute(&database.db, trigger).await;
        }
        upsert(database, &[Column::Sku], vec![ware("a", 1)]).await;
        upsert(database, &[Column::Sku], vec![ware("b", 2), ware("a", 3)]).await;
        assert_eq!(take_events(database).await, expected, "{default} {trigger:?}");
    }
}

async fn with_clause(
    database: &TestDatabase,
    model: ActiveModel,
    clause: &OnConflict,
) -> Result<Vec<Model>, DbErr> {
    Entity::insert_with_events([model]).on_conflict_with(clause.clone()).exec(&database.db).await
}

async fn a_clause_acts_only_on_a_conflict_in_its_target(database: &TestDatabase) {
    create_wares(database, "tenant INT, UNIQUE (name), UNIQUE (sku)").await;
    upsert(database, &[Column::Sku], vec![ware("a", 1), ware("b", 2)]).await;
    let named_a = |sku| ActiveModel { name: Set("a".into()), ..ware(sku, 3) };
    let update = OnConflict::column(Column::Sku).update_column(Column::Price).to_owned();
    for clause in [&update, OnConflict::column(Column::Sku).do_nothing()] {
        for model in [named_a("new"), ActiveModel { id: Set(1), ..ware("new", 3) }] {
            let error = with_clause(database, model, clause).await.unwrap_err();
            assert!(error.sql_err().is_some(), "{error}");
        }
    }
    assert_eq!(with_clause(database, named_a("b"), &update).await.unwrap()[0].sku, "b");
    assert_eq!(with_clause(database, named_a("new"), OnConflict::new().do_nothing()).await.unwrap(), []);
    assert_eq!(take_events(database).await, ["+1", "+2", "2>3"]);
}

async fn a_clause_that_mysql_would_not_follow_is_refused(database: &TestDatabase) {
    create_wares(database, "tenant INT, CONSTRAINT skus UNIQUE (sku)").await;
    upsert(database, &[Column::Sku], vec![ware("a", 1)]).await;
    let on_sku = || OnConflict::column(Column::Sku);
    for (mut clause, reason) in [
        (on_sku().action_and_where(Expr::cust("wares.tenant = 2")).to_owned(), "has a condition"),
        (on_sku().target_and_where(Expr::cust("tenant = 2")).to_owned(), "has a condition"),
        (OnConflict::new().action_and_where(Expr::cust("FALSE")).to_owned(), "has a condition"),
        (OnConflict::column(Column::Name), "name the columns of a unique index"),
        (OnConflict::constraint("skus"), "name the columns of a unique index"),
    ] {
        let error =
            with_clause(database, ware("a", 2), clause.update_column(Column::Price)).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    // The remedy that the error names. Its own `WHERE` is no condition of the clause.
    let higher = Expr::cust("IF(VALUES(price) > (SELECT 2 FROM DUAL WHERE TRUE), VALUES(price), price)");
    for price in [2, 3] {
        with_clause(database, ware("a", price), on_sku().value(Column::Price, higher.clone())).await.unwrap();
    }
    assert_eq!(take_events(database).await, ["+1", "1>3"]);
}

/// The rounds use one value, so that its row in `outbox_keys` exists from the second round on.
async fn concurrent_upserts_without_a_unique_index_insert_one_row(database: &TestDatabase) {
    let db = &database.db;
    create_wares(database, "tenant INT").await;
    let upsert =
        |price| Entity::insert_with_events([ware("a", price)]).on_conflict([Column::Sku], [Column::Price]);
    for isolation in [None, Some(IsolationLevel::ReadCommitted), Some(IsolationLevel::RepeatableRead)] {
        let first = db.begin().await.unwrap();
        upsert(1).exec(&first).await.unwrap();
        let in_transaction = async |tx: DatabaseTransaction| {
            count(&tx, "wares").await.unwrap();
            upsert(2).exec(&tx).await?;
            tx.commit().await
        };
        let has_ended = Cell::new(false);
        let second = async {
            let result = match isolation {
                None => upsert(2).exec(db).await.map(drop),
                _ => in_transaction(db.begin_with_config(isolation, None).await.unwrap()).await,
            };
            has_ended.set(true);
            result
        };
        let commit = async {
            let is_idle = async || has_ended.get() || database.waiting_sessions().await > 0;
            until("the second upsert waits or has ended", is_idle).await;
            first.commit().await.unwrap();
        };
        let (result, ()) = tokio::join!(Box::pin(second), commit);
        assert_eq!(database.count("wares").await, 1, "{isolation:?}");
        if database.backend == Backend::Postgres && isolation == Some(IsolationLevel::RepeatableRead) {
            assert!(SaveError::from(result.unwrap_err()).is_transient());
            upsert(2).exec(db).await.unwrap();
        } else {
            result.unwrap();
        }
        assert_eq!(take_events(database).await, ["+1", "1>2"], "{isolation:?}");
        execute(db, "DELETE FROM wares").await;
    }
}

async fn concurrent_imports_without_a_unique_index_insert_one_row(database: &TestDatabase) {
    let db = &database.db;
    create_wares(database, "tenant INT").await;
    let upsert =
        |price| Entity::insert_with_events([ware("a", price)]).on_conflict([Column::Sku], [Column::Price]);
    let first = db.begin().await.unwrap();
    without_events(upsert(1).exec(&first)).await.unwrap();
    let has_ended = Cell::new(false);
    let second = async {
        without_events(upsert(2).exec(db)).await.unwrap();
        has_ended.set(true);
    };
    let commit = async {
        let is_idle = async || has_ended.get() || database.waiting_sessions().await > 0;
        until("the second upsert waits or has ended", is_idle).await;
        first.commit().await.unwrap();
    };
    tokio::join!(Box::pin(second), commit);
    assert_eq!(database.count("wares").await, 1);

    // An import needs no tables of the outbox.
    execute(db, "DROP TABLE outbox_keys").await;
    let tx = db.begin().await.unwrap();
    without_events(upsert(3).exec(&tx)).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((database.count("wares").await, database.count("wares WHERE price = 3").await), (1, 1));
}
