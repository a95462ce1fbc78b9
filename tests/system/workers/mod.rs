//! A service that is split into processes with `StartOptions`.

/// The tests, which `tests/mongodb` runs too.
mod cases;
mod unhandled;

#[allow(clippy::wildcard_imports, reason = "`with_cases` names them")]
use cases::*;
use outbox_core::Envelope;
use outbox_seaorm::{SeaOrmStore, StartOptions, TableNames};
use outbox_tests::{database::TestDatabase as Site, for_each_database, subject::append};
use sea_orm::DatabaseConnection;
use unhandled::an_event_from_before_its_handler_is_kept_and_the_doctor_names_its_catch_up;

with_cases!(for_each_database);
for_each_database!(an_event_from_before_its_handler_is_kept_and_the_doctor_names_its_catch_up);

fn connection(site: &Site) -> &DatabaseConnection {
    &site.db
}

fn own(site: &Site) -> SeaOrmStore {
    StartOptions::new().store(&site.db)
}

fn received(site: &Site) -> SeaOrmStore {
    TableNames::new().prefix("in_").store(site.db.clone())
}

async fn save(site: &Site, events: &[Envelope]) {
    append(&site.db, events).await;
}
