//! A service that is split into processes with `StartOptions`.

/// The tests, which `tests/mongodb` runs too.
mod cases;

#[allow(clippy::wildcard_imports, reason = "`with_cases` names them")]
use cases::*;
use outbox_core::Envelope;
use outbox_seaorm::{SeaOrmStore, StartOptions, TableNames};
use outbox_tests::{database::TestDatabase as Site, for_each_database, subject::append};
use sea_orm::DatabaseConnection;

with_cases!(for_each_database);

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
