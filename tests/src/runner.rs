//! Runs the tests that the macros declare. Nothing here is generic, or the compiler would build it for each of them.

use crate::database::{Backend, TestDatabase};
use std::{env, pin::Pin, process::Command};
use tokio::runtime::Builder;

/// The body of a test.
pub type Body<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// A test that needs a database.
pub type Test = for<'a> fn(&'a TestDatabase) -> Body<'a>;

/// Runs a test in a runtime with two workers.
pub fn block_on(body: Body<'_>) {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(body);
}

/// Runs a test in a runtime without workers.
pub fn block_on_one_thread(body: Body<'_>) {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(body);
}

/// Runs a test in a runtime without workers, whose clock is paused.
pub fn block_on_paused(body: Body<'_>) {
    Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(body);
}

/// Runs a test in a process of its own. `path` is the test's path, which begins with its crate.
#[allow(clippy::print_stdout, reason = "the harness shows it if the test fails")]
pub fn in_own_process(path: &str, test: &dyn Fn()) {
    let (_, name) = path.split_once("::").unwrap();
    let (flags, filters): (Vec<_>, Vec<_>) = env::args().skip(1).partition(|word| word.starts_with('-'));
    // That is also how nextest calls each test.
    if filters == [name] && flags.iter().any(|flag| flag == "--exact") {
        return test();
    }
    let mut child = Command::new(env::current_exe().unwrap());
    let output = child.args(["--exact", name, "--include-ignored", "--nocapture"]).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    print!("{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the process of this test ended with {}", output.status);
    assert!(printed.contains("test result: ok. 1 passed"), "the process didn't run {name}");
}

/// Runs a test in a [database with all tables](TestDatabase::ready).
pub fn on_ready_database(backend: Backend, path: &str, test: Test) {
    in_own_process(path, &|| {
        block_on(Box::pin(async { run(TestDatabase::ready(backend, path).await, test).await }));
    });
}

/// Runs a test in a database without tables.
pub fn on_empty_database(backend: Backend, path: &str, test: Test) {
    in_own_process(path, &|| {
        block_on(Box::pin(async { run(TestDatabase::empty(backend, path).await, test).await }));
    });
}

async fn run(database: TestDatabase, test: Test) {
    test(&database).await;
    database.drop().await;
}
