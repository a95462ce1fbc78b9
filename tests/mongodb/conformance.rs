//! The conformance suite, in a few tests that empty their database before each case.

use crate::harness::Mongo;
use futures_util::FutureExt;
use std::{panic::AssertUnwindSafe, pin::Pin, time::Duration};
use tokio::time::timeout;

/// The test runner's own limit would name no case.
const CASE_TIMEOUT: Duration = Duration::from_mins(10);

type Case = for<'a> fn(&'a Mongo) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

macro_rules! cases {
    ($($module:ident :: $name:ident,)*) => {
        const CASES: &[(&str, Case)] = &[$((stringify!($name), |mongo| Box::pin(outbox_conformance::$module::$name(mongo)))),*];
    };
}

outbox_conformance::each_case!(cases);

async fn run_half(first: usize) {
    let (mut mongo, mut failed) = (Mongo::new().await, Vec::new());
    for (name, case) in CASES.iter().skip(first).step_by(2) {
        mongo = mongo.emptied().await;
        let result = timeout(CASE_TIMEOUT, AssertUnwindSafe(case(&mongo)).catch_unwind()).await;
        if result.unwrap_or_else(|_| panic!("{name} hangs")).is_err() {
            failed.push(*name);
        }
    }
    assert_eq!(failed, [""; 0]);
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_half_of_the_cases_pass() {
    run_half(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_half_of_the_cases_pass() {
    run_half(1).await;
}
