//! Runs one worker of a build: `worker:mail:crm` has `shop.mail`, and leaves `shop.book` and a further `shop.crm` to others.

use crate::{Failure, Service, Step};
use outbox_core::{HandlerError, RelayConfig, State};
use outbox_seaorm::StartOptions;
use std::time::Duration;

pub(crate) const COMMAND: &str = "worker:";

async fn crm(step: Step, State(service): State<Service>) -> Result<(), HandlerError> {
    Ok(service.record(&service.db, "crm", &step.label).await?)
}

pub(crate) async fn serve(service: &Service, command: &str) -> Result<(), Failure> {
    let worker = command.split(':').nth(1).ok_or("name a handler")?;
    let relay = StartOptions::new()
        .tables(service.tables)
        .config(RelayConfig { poll_max: Duration::from_millis(100), ..RelayConfig::default() })
        .state(service.clone())
        .router(|router| if command.ends_with(":crm") { router.on("shop.crm", crm) } else { router })
        .only_handlers(worker, [format!("shop.{worker}")])
        .start(&service.db)
        .await?;
    service.save_input().await?;
    Ok(relay.shutdown().await?)
}
