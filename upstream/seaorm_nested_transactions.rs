//! Shows two ways in which dropping a nested transaction of SeaORM loses writes that have returned `Ok`. It uses only SeaORM.
//!
//! Copy it to `src/main.rs` of a new crate, and run it with the URL of an empty database:
//!
//! ```text
//! cargo add sea-orm --features runtime-tokio,sqlx-sqlite,sqlx-postgres,sqlx-mysql
//! cargo add tokio --features macros,rt-multi-thread
//! cargo run -- 'sqlite://demo.db?mode=rwc'
//! ```
//!
//! In both cases, a stream stands for any query that is running when a timeout drops a future.

use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbErr, Statement, StreamTrait,
    TransactionTrait,
};
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    task::{Context, Waker},
};

fn query(db: &DatabaseConnection, sql: &str) -> Statement {
    Statement::from_string(db.get_database_backend(), sql)
}

/// The savepoint isn't rolled back, so the connection returns to its pool inside the transaction.
async fn drop_a_savepoint_during_a_query(db: &DatabaseConnection) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    let nested = tx.begin().await?;
    let running = tx.stream_raw(query(db, "SELECT 1")).await?;
    // "Dropping a locked Transaction". A web server catches this panic with the task of its request.
    drop(catch_unwind(AssertUnwindSafe(|| drop(nested))));
    drop(running);
    drop(tx);
    // The next request.
    db.execute_unprepared("INSERT INTO writes VALUES (1)").await.map(drop)
}

/// The savepoint doesn't exist yet, so the transaction around it is rolled back.
async fn cancel_a_begin(db: &DatabaseConnection) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    tx.execute_unprepared("INSERT INTO writes VALUES (2)").await?;
    let running = tx.stream_raw(query(db, "SELECT 1")).await?;
    let mut begin = tx.begin();
    assert!(begin.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(running);
    drop(begin);
    tx.commit().await
}

/// Makes two writes that both succeed, and returns how many of them are stored.
pub(crate) async fn stored_writes(url: &str) -> Result<usize, DbErr> {
    let connect = || Database::connect(ConnectOptions::new(url).max_connections(1).to_owned());
    let db = connect().await?;
    db.execute_unprepared("CREATE TABLE writes (id INTEGER)").await?;
    cancel_a_begin(&db).await?;
    drop_a_savepoint_during_a_query(&db).await?;
    db.close().await?;

    let db = connect().await?;
    let stored = db.query_all_raw(query(&db, "SELECT id FROM writes")).await?.len();
    db.close().await.map(|()| stored)
}

#[tokio::main]
async fn main() -> Result<(), DbErr> {
    let url = std::env::args().nth(1).expect("the first argument is the URL of an empty database");
    println!("2 writes have succeeded, and {} are stored", stored_writes(&url).await?);
    Ok(())
}
