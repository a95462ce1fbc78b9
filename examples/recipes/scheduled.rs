//! Delivers events in a function that a scheduler calls. `examples/catalogue` has its tests.

use outbox_seaorm::{StartError, StartOptions};
use sea_orm::DatabaseConnection;
use std::time::Duration;

/// Runs a relay for `budget`, which must exceed three seconds, and then lets its running calls finish.
pub async fn deliver_for(
    budget: Duration,
    options: StartOptions,
    db: &DatabaseConnection,
) -> Result<(), StartError> {
    let relay = options.start(db).await?;
    Ok(relay.shutdown_on(tokio::time::sleep(budget)).await?)
}
