//! Runs the tests that the macros declare. With `#[tokio::test]`, the compiler would build all this for each of them.

use crate::database::{Backend, TestDatabase};
use std::pin::Pin;
use tokio::runtime::Builder;

/// The body of a test.
pub type Body<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// A test that needs a database.
pub type Test = for<'a> fn(&'a TestDatabase) -> Body<'a>;

/// Runs a test in a runtime with two workers.
pub fn block_on(body: Body<'_>) {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(body);
}

/// Runs a test in a [database with all tables](TestDatabase::ready).
pub fn on_ready_database(backend: Backend, name: &str, test: Test) {
    block_on(Box::pin(async { run(TestDatabase::ready(backend, name).await, test).await }));
}

/// Runs a test in a database without tables.
pub fn on_empty_database(backend: Backend, name: &str, test: Test) {
    block_on(Box::pin(async { run(TestDatabase::empty(backend, name).await, test).await }));
}

async fn run(database: TestDatabase, test: Test) {
    test(&database).await;
    database.drop().await;
}
