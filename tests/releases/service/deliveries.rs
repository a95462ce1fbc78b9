//! Leaves rows in the tables of formats 3 and 4. `tests/released_data/deliveries.rs` says what they mean.
//!
//! Here `shop.mail` is independent, and `shop.pay` is called at most once.

use crate::{Failure, Mail, Service, Step};
use outbox_core::{AtMostOnce, Batch, HandlerError, OutboxOperator, Relay, ResultExt, RowId, State};
use outbox_seaorm::{SeaOrmStore, Tx};
use sea_orm::{ConnectionTrait, Statement};

async fn pay(step: Step, once: AtMostOnce, State(service): State<Service>) -> Result<(), HandlerError> {
    service.record(&service.db, "pay", &step.label).await?;
    if step.label == "uncertain/1" && service.mail == Mail::Reject {
        Err("no answer").uncertain()?;
    }
    once.receipt(&step.label);
    Ok(())
}

pub(crate) fn relay(service: &Service, mail: Mail) -> Result<Relay<SeaOrmStore>, Failure> {
    service.relay_with(mail, |router| {
        router.on("shop.pay", pay).independent("shop.mail").independent("shop.pay")
    })
}

/// Only a first try has the token 1. Some of them fail, so that deliveries come between them.
async fn ledger(batch: Batch<Step>, tx: Tx, State(service): State<Service>) -> Result<(), HandlerError> {
    for (step, message) in &batch {
        service.record(tx.begin().await?, "ledger", &step.label).await?;
        if message.fencing_token() == 1 {
            service.record(tx.begin().await?, "first-try", &step.label).await?;
            if step.label.ends_with('9') {
                return Err(HandlerError::transient("on purpose"));
            }
        }
    }
    Ok(())
}

pub(crate) fn relay_with_batches(service: &Service) -> Result<Relay<SeaOrmStore>, Failure> {
    service.relay_with(Mail::Send, |router| router.on_batch("shop.ledger", 3, ledger))
}

pub(crate) async fn write(service: &Service) -> Result<(), Failure> {
    handle(service, "done/1", Mail::Send).await?;
    // From 0.1.5 on, the deliveries of these two late successes are kept.
    handle(service, "late/1", Mail::Fail).await?;
    service.store().retry_now(mail_of(service, "late/1").await?).await?;
    drain(service, Mail::Send).await?;
    handle(service, "repaired/1", Mail::Reject).await?;
    service.replay(mail_of(service, "repaired/1").await?).await?;
    drain(service, Mail::Send).await?;
    handle(service, "skipped/1", Mail::Reject).await?;
    service.skip(mail_of(service, "skipped/1").await?).await?;
    for label in ["dead/1", "dead/2", "uncertain/1", "uncertain/2", "replaying/1"] {
        handle(service, label, Mail::Reject).await?;
    }
    handle(service, "failing/1", Mail::Fail).await?;
    service.replay(mail_of(service, "replaying/1").await?).await?;
    service.save("waiting/1").await.map(drop)
}

async fn handle(service: &Service, label: &str, mail: Mail) -> Result<(), Failure> {
    service.save(label).await?;
    drain(service, mail).await
}

async fn drain(service: &Service, mail: Mail) -> Result<(), Failure> {
    while relay(service, mail)?.pass().await?.claimed > 0 {}
    Ok(())
}

/// The only delivery of an event to `shop.mail`.
async fn mail_of(service: &Service, label: &str) -> Result<RowId, Failure> {
    let table = service.table.replace("outbox", "outbox_deliveries");
    let sql = format!(
        "SELECT id FROM {table} WHERE event_type LIKE '@shop.mail:%' AND concat(payload) LIKE '%\"{label}\"%'"
    );
    let row =
        service.db.query_one_raw(Statement::from_string(service.db.get_database_backend(), sql)).await?;
    Ok(RowId(-row.ok_or("there is no such delivery")?.try_get_by_index::<i64>(0)?))
}
