//! `handlers` has the tests to copy. `processes` and `outage` run the whole service on each database of this repository.

#[allow(dead_code, reason = "the tests of the console use the rest")]
#[path = "../../../../tests/system/browser/browser.rs"]
mod browser;
mod handlers;
mod outage;
mod processes;

use crate::{database, mail::Mailer, processes::options, provider::Provider, settings::Settings};
use config::Environment;
use outbox_contracts::{ContractCheck, ContractErrors};
use std::time::Duration;

/// After a safe change of an event, run it with `OUTBOX_LOCK=update`.
#[test]
fn stored_events_stay_readable() -> Result<(), ContractErrors> {
    ContractCheck::new("events.lock.json").only_crate("axum_service").run().map(drop)
}

#[test]
fn settings_come_from_the_environment() {
    let read = |name: &str, value: &str| {
        let variables = [(name.to_owned(), value.to_owned())].into_iter().collect();
        Settings::from_variables(Environment::default().source(Some(variables)))
    };
    assert_eq!(read("OUTBOX__RETRY__CAP", "10m").unwrap().outbox.retry.cap, Duration::from_mins(10));
    assert_eq!(read("DATABASE_URL", "postgres://db").unwrap().database_url.unwrap(), "postgres://db");
    assert!(read("OUTBOX__THREADS", "8").err().unwrap().to_string().contains("threads"));
}

#[tokio::test]
async fn no_process_has_a_warning_about_its_set_up() {
    let db = database::open(None).await.unwrap();
    let worker = || options(&Settings::default(), Mailer::Log, Provider::default());
    assert_eq!(worker().warnings(&db).await.unwrap(), []);
    assert_eq!(worker().without_relay().warnings(&db).await.unwrap(), []);
}
