//! Runs one worker of a build: `worker:mail:crm` has `shop.mail`, and leaves `shop.book` and a further `shop.crm` to others.

use crate::{Service, deliveries::crm, shop::Failure};

pub(crate) const COMMAND: &str = "worker:";

pub(crate) async fn serve(service: &Service, command: &str) -> Result<(), Failure> {
    let worker = command.split(':').nth(1).ok_or("name a handler")?;
    let options = service
        .options()
        .router(|router| if command.ends_with(":crm") { router.on("shop.crm", crm) } else { router })
        .only_handlers(worker, [format!("shop.{worker}")]);
    service.serve_with(options).await
}
