//! Compiles the Rust code of the README and the guides as doc tests.

#![cfg(doctest)]

/// Applications can spawn a relay from deep inside their own futures. The compiler's usual limit is 128.
///
/// ```standalone_crate,no_run
/// #![recursion_limit = "100"]
/// fn spawn(relay: outbox_seaorm::Relay<outbox_seaorm::SeaOrmStore>) {
///     tokio::spawn(relay.run(std::future::pending()));
/// }
/// # fn main() {}
/// ```
mod recursion {}

macro_rules! pages {
    ($($name:ident $path:literal)*) => { $(#[doc = include_str!(concat!("../../", $path))] mod $name {})* };
}

pages! {
    readme "README.md"
    assemble "docs/assemble.md"
    backfill "docs/backfill.md"
    backup "docs/backup.md"
    brokers "docs/brokers.md"
    change_events "docs/change-events.md"
    console "docs/console.md"
    consuming "docs/consuming.md"
    contracts "docs/contracts.md"
    create_tables "docs/create-tables.md"
    cron "docs/cron.md"
    databases "docs/databases.md"
    deploys "docs/deploys.md"
    exactly_once "docs/exactly-once.md"
    existing_service "docs/existing-service.md"
    handlers "docs/handlers.md"
    monitoring "docs/monitoring.md"
    macros "docs/macros.md"
    on_save "docs/on-save.md"
    personal_data "docs/personal-data.md"
    process "docs/process.md"
    relay "docs/relay.md"
    retries "docs/retries.md"
    save "docs/save.md"
    schedule "docs/schedule.md"
    settings "docs/settings.md"
    shards "docs/shards.md"
    sqlx "docs/sqlx.md"
    tenants "docs/tenants.md"
    testing "docs/testing.md"
    transactions "docs/transactions.md"
    upserts "docs/upserts.md"
}
