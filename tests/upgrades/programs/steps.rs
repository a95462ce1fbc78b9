//! A payment in a step. `tests/upgrades/steps.rs` checks its records.

use crate::{
    Service,
    shop::{self, Failure, Mail},
};
use outbox_seaorm::{HandlerError, Relay, Router, SeaOrmStore, State, Step};

/// With `Mail::Fail`, only the key `stored` gets the provider's answer, and its handler fails afterwards.
async fn charge(event: shop::Step, step: Step, State(service): State<Service>) -> Result<(), HandlerError> {
    let (label, fails) = (&event.label, service.mail == Mail::Fail);
    let mut call = step.once(async |_| {
        service.record(&service.db, "charge", label).await?;
        if fails && label != "stored/1" {
            Err(HandlerError::transient("no answer"))
        } else {
            Ok("charged".to_owned())
        }
    });
    if label != "unknown/1" {
        call = call.or_ask(async |_| Ok::<_, HandlerError>(Some("found".to_owned())));
    }
    let result = call.await?;
    if fails {
        return Err(HandlerError::transient("the ledger is down"));
    }
    Ok(service.record(&service.db, &result, label).await?)
}

pub(crate) fn relay(service: &Service, mail: Mail) -> Result<Relay<SeaOrmStore>, Failure> {
    let router = Router::builder().state(Service { mail, ..service.clone() }).discover_only([]);
    let router = router.on("shop.charge", charge).build()?;
    Ok(Relay::new(service.store(), router).with_config(shop::config(&service.name, mail)))
}

/// Leaves a stored result, a call that has to be asked for, and one that can't.
pub(crate) async fn write(service: &Service) -> Result<(), Failure> {
    for label in ["stored/1", "asking/1", "unknown/1"] {
        service.save(label).await?;
    }
    relay(service, Mail::Fail)?.pass().await?;
    Ok(())
}
