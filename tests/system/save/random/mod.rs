//! Runs each bulk write and upsert on random tables, indexes and models, after SeaORM's plain call has been rolled back.
//!
//! Both must fail, or leave the same rows, and the events must lead from the old prices to the new ones.
//! `OUTBOX_TEST_BULK_SEEDS` chooses the seeds: a number, or a range such as `100..200`.
//!
//! These differences are intended:
//!
//! 1. Models are written as if one after the other, so each gets its own defaults and sees the earlier ones.
//! 2. `on_conflict` names only columns, and finds the rest of the index itself.
//! 3. With `on_conflict`, a model whose row exists needs no required column outside the index and the update.
//! 4. On MySQL, the target of an upsert counts. SeaORM ignores it there, so its call runs on a copy in SQLite.
//! 5. On MySQL, a clause with a condition is refused.
//! 6. Generated ids can have other gaps.

mod cases;

use super::{
    execute,
    ware::{ActiveModel, Column, Entity, Model},
};
use cases::{Action, Table, Write};
use fastrand::Rng;
use outbox_seaorm::WithEvents;
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::{
    ColumnTrait, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbErr, Delete,
    EntityTrait, Insert, IntoActiveModel, QueryFilter, Set, TransactionTrait, Update, sea_query::Expr,
};
use std::collections::BTreeMap;

for_each_database! {
    random_bulk_writes_have_the_results_of_seaorm,
}

const SEEDS: u64 = 16;
const WRITES: usize = 8;

async fn random_bulk_writes_have_the_results_of_seaorm(database: &TestDatabase) {
    let mut faults = Vec::new();
    let mut changing_writes = 0;
    for seed in outbox_tests::seeds::chosen_by("OUTBOX_TEST_BULK_SEEDS", 0..SEEDS) {
        let mut rng = Rng::with_seed(seed);
        let table = Table::random(&mut rng);
        // Prepared statements don't survive a new definition of their table.
        let db = connect(&database.url, 1).await;
        create(&db, &table, database.backend).await;
        let row = |id| Model {
            tenant: Some(1 + id % 2),
            id,
            sku: format!("s{id}"),
            name: format!("n{id}"),
            price: id,
        };
        insert(&db, (1..=table.rows).map(row).collect()).await;
        for _ in 0..if table.rows > 500 { 2 } else { WRITES } {
            let write = table.write(&mut rng);
            match Box::pin(compare(database, &db, &table, &write)).await {
                Ok(has_changed) => changing_writes += u32::from(has_changed),
                Err(fault) => faults.push(format!("seed {seed}: {fault}\n  {table:?}\n  {write:?}")),
            }
        }
        db.close().await.unwrap();
    }
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
    assert!(changing_writes > 0);
}

async fn create(db: &DatabaseConnection, table: &Table, backend: Backend) {
    for sql in table.definition(backend) {
        execute(db, &sql).await;
    }
}

async fn insert(db: &DatabaseConnection, rows: Vec<Model>) {
    let models = rows.into_iter().map(IntoActiveModel::into_active_model);
    Insert::<ActiveModel>::many(models).exec_without_returning(db).await.unwrap();
}

async fn rows(db: &impl ConnectionTrait) -> Vec<Model> {
    Entity::find().all(db).await.unwrap()
}

/// Returns whether the write has changed a row.
async fn compare(
    database: &TestDatabase,
    db: &DatabaseConnection,
    table: &Table,
    write: &Write,
) -> Result<bool, String> {
    let before = rows(db).await;
    let expected = Box::pin(expected_rows(db, database.backend, table, write, &before)).await;
    let result = Box::pin(with_events(db, database.backend, table, write)).await;
    let after = rows(db).await;
    let prices = replay(database, &before).await?;
    // Difference 6.
    let comparable = |rows: &[Model]| {
        let id = |row: &Model| if before.iter().any(|old| old.id == row.id) { row.id } else { 0 };
        let mut texts: Vec<_> =
            rows.iter().map(|row| format!("{:?}", Model { id: id(row), ..row.clone() })).collect();
        texts.sort();
        texts
    };
    if result.is_ok() != expected.is_ok() {
        return Err(format!("{:?} instead of {:?}", result.map(drop), expected.map(drop)));
    }
    let (ours, expected) = (comparable(&after), comparable(expected.as_ref().unwrap_or(&before)));
    if ours != expected {
        let only_in = |these: &[String], others: &[String]| {
            these.iter().filter(|row| !others.contains(row)).take(5).cloned().collect::<Vec<_>>()
        };
        return Err(format!("{:?} instead of {:?}", only_in(&ours, &expected), only_in(&expected, &ours)));
    }
    if prices != prices_of(&after) {
        return Err(format!("the events give the prices {prices:?}"));
    }
    Ok(comparable(&before) != ours)
}

fn prices_of(rows: &[Model]) -> BTreeMap<String, String> {
    rows.iter().map(|row| (format!("ware/{}", row.id), row.price.to_string())).collect()
}

/// Applies the stored events to the prices of rows, and deletes the events.
async fn replay(database: &TestDatabase, rows: &[Model]) -> Result<BTreeMap<String, String>, String> {
    let events = Sql::new(database).rows().await;
    execute(&database.db, "DELETE FROM outbox").await;
    let mut prices = prices_of(rows);
    for event in events {
        let (key, change) = (event.envelope.ordering_key.unwrap(), event.envelope.payload.trim_matches('"'));
        let (old, new) = match (change.split_once('>'), change.split_at(1)) {
            (Some((old, new)), _) => (Some(old), Some(new)),
            (None, ("+", new)) => (None, Some(new)),
            (None, (_, old)) => (Some(old), None),
        };
        if prices.remove(&key).as_deref() != old {
            return Err(format!("the event {change} of {key} didn't happen"));
        }
        prices.extend(new.map(|new| (key, new.to_owned())));
    }
    Ok(prices)
}

async fn with_events(
    db: &DatabaseConnection,
    backend: Backend,
    table: &Table,
    write: &Write,
) -> Result<Vec<Model>, DbErr> {
    let insert = match write {
        Write::Insert(models) => Entity::insert_with_events(models.clone()),
        // Difference 2.
        Write::Upsert(models, update) => {
            Entity::insert_with_events(models.clone()).on_conflict([Column::Sku], update.clone())
        }
        Write::Clause(models, action) => {
            Entity::insert_with_events(models.clone()).on_conflict_with(table.clause(backend, *action))
        }
        Write::Update { price, filter } => {
            let update = Entity::update_with_events().col_expr(Column::Price, Expr::cust(*price));
            return update.filter(Expr::cust(*filter)).exec(db).await;
        }
        Write::Delete { filter } => {
            return Entity::delete_with_events().filter(Expr::cust(*filter)).exec(db).await;
        }
    };
    insert.exec(db).await
}

/// Returns the rows after SeaORM's call, and undoes it.
async fn expected_rows(
    db: &DatabaseConnection,
    backend: Backend,
    table: &Table,
    write: &Write,
    before: &[Model],
) -> Result<Vec<Model>, DbErr> {
    let mut db = db.clone();
    match (backend, write) {
        (Backend::MySql, Write::Clause(_, Action::ReplaceIfHigher)) => {
            return Err(DbErr::Custom("difference 5".into()));
        }
        // Difference 4.
        (Backend::MySql, Write::Upsert(..) | Write::Clause(..)) => {
            db = Database::connect("sqlite::memory:").await.unwrap();
            create(&db, table, Backend::Sqlite).await;
            insert(&db, before.to_vec()).await;
        }
        _ => {}
    }
    let tx = db.begin().await.unwrap();
    let result = match plain(&tx, table, write).await {
        Ok(()) => Ok(rows(&tx).await),
        Err(error) => Err(error),
    };
    tx.rollback().await.unwrap();
    result
}

async fn plain(tx: &DatabaseTransaction, table: &Table, write: &Write) -> Result<(), DbErr> {
    // PostgreSQL and SQLite take the same clauses.
    let (models, clause) = match write {
        Write::Insert(models) => (models, None),
        Write::Upsert(models, update) if update.is_empty() => {
            (models, Some(table.clause(Backend::Sqlite, Action::Nothing)))
        }
        Write::Upsert(models, update) => {
            (models, Some(table.target(Backend::Sqlite).update_columns(update.clone()).to_owned()))
        }
        Write::Clause(models, action) => (models, Some(table.clause(Backend::Sqlite, *action))),
        Write::Update { price, filter } => {
            let update = Update::many(Entity).col_expr(Column::Price, Expr::cust(*price));
            return update.filter(Expr::cust(*filter)).exec(tx).await.map(drop);
        }
        Write::Delete { filter } => {
            return Delete::many(Entity).filter(Expr::cust(*filter)).exec(tx).await.map(drop);
        }
    };
    // Difference 1.
    for mut model in models.iter().cloned() {
        // Difference 3: the missing name is an error only if it would be stored.
        if model.name.is_not_set() {
            model.name = Set("missing".into());
        }
        let insert = clause.iter().cloned().fold(Insert::<ActiveModel>::one(model), Insert::on_conflict);
        insert.exec_without_returning(tx).await?;
    }
    match Entity::find().filter(Column::Name.eq("missing")).one(tx).await? {
        Some(_) => Err(DbErr::Custom("a new row has no name".into())),
        None => Ok(()),
    }
}
