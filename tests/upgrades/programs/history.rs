//! Leaves events and deliveries in every state, on either store. The key of each event names its state.
//!
//! The tests state what they mean, in `tests/upgrades/history.rs`.

use crate::{
    OutboxOperator, Pause, RowId, Service,
    clock::pass_at,
    shop::{Failure, Mail},
};

pub(crate) async fn write_events(service: &Service) -> Result<(), Failure> {
    service.save("backoff/1").await?;
    pass_at(&service.relay(Mail::Fail)?, "2100-01-01T00:00:00Z").await?;
    service.save("backoff/2").await?;
    service.schedule("scheduled/1", "2101-01-01T00:00:00Z").await?;
    finished(service).await?;

    dead(service, "dead/1", 0).await?;
    dead(service, "dead-again/1", 1).await?;
    let replaying = dead(service, "replaying/1", 1).await?;
    let inbox_replay = replay(service, dead(service, "inbox-replay/1", 0).await?).await?;
    let inbox = service.save("inbox/1").await?;
    handle(service, Mail::SendAndFail).await?;
    let half = service.save("half/1").await?;
    for _ in 0..3 {
        service.store().retry_now(half).await?;
        handle(service, Mail::Fail).await?;
    }

    // The second crash happens while the first is being recovered.
    service.save_note("crashed/1").await?;
    crash()?;
    crash()?;
    service.store().pause(&Pause::Event("shop.note".to_owned()), "cem", Some("audit")).await?;
    service.save("claimed/1").await?;
    service.save("claimed/2").await?;
    crash()?;

    replay(service, replaying).await?;
    for id in [half, inbox, inbox_replay] {
        service.store().retry_now(id).await?;
    }
    for label in ["dead/2", "dead-again/2", "replaying/2", "half/2", "skipped/2", "waiting/1", "waiting/2"] {
        service.save(label).await?;
    }
    service.save_note("paused/1").await?;
    service.delete(service.save("deleted/1").await?).await
}

async fn finished(service: &Service) -> Result<(), Failure> {
    skip(service, dead(service, "skipped/1", 0).await?).await?;
    skip(service, dead(service, "skipped-replay/1", 2).await?).await?;
    skip(service, service.save("skipped-early/1").await?).await?;
    let (replayed, purged) = (dead(service, "replayed/1", 1).await?, dead(service, "purged/1", 1).await?);
    replay(service, replayed).await?;
    replay(service, purged).await?;
    service.save("done/1").await?;
    handle(service, Mail::Send).await?;
    service.delete(RowId(purged.0 - 1)).await
}

/// Returns the last dead letter of an event that was replayed so often.
async fn dead(service: &Service, label: &str, replays: u32) -> Result<RowId, Failure> {
    let mut id = service.save(label).await?;
    for _ in 0..replays {
        handle(service, Mail::Reject).await?;
        id = replay(service, id).await?;
    }
    handle(service, Mail::Reject).await?;
    Ok(id)
}

async fn handle(service: &Service, mail: Mail) -> Result<(), Failure> {
    while service.relay(mail)?.pass().await?.claimed > 0 {}
    Ok(())
}

/// Here `shop.mail` is independent, and `shop.pay` is called at most once.
pub(crate) async fn write_deliveries(service: &Service) -> Result<(), Failure> {
    deliver(service, "done/1", Mail::Send).await?;
    // The deliveries of these two late successes are kept.
    deliver(service, "late/1", Mail::Fail).await?;
    service.store().retry_now(service.mail_of("late/1").await?).await?;
    drain(service, Mail::Send).await?;
    deliver(service, "repaired/1", Mail::Reject).await?;
    replay(service, service.mail_of("repaired/1").await?).await?;
    drain(service, Mail::Send).await?;
    deliver(service, "skipped/1", Mail::Reject).await?;
    skip(service, service.mail_of("skipped/1").await?).await?;
    for label in ["dead/1", "dead/2", "uncertain/1", "uncertain/2", "replaying/1"] {
        deliver(service, label, Mail::Reject).await?;
    }
    deliver(service, "failing/1", Mail::Fail).await?;
    replay(service, service.mail_of("replaying/1").await?).await?;
    service.save("waiting/1").await.map(drop)
}

async fn deliver(service: &Service, label: &str, mail: Mail) -> Result<(), Failure> {
    service.save(label).await?;
    drain(service, mail).await
}

async fn drain(service: &Service, mail: Mail) -> Result<(), Failure> {
    while service.relay_with_deliveries(mail)?.pass().await?.claimed > 0 {}
    Ok(())
}

async fn replay(service: &Service, id: RowId) -> Result<RowId, Failure> {
    Ok(service.store().replay(id, "ann", Some("fixed")).await?)
}

async fn skip(service: &Service, id: RowId) -> Result<(), Failure> {
    Ok(service.store().skip(id, "bob", Some("cancelled")).await?)
}

/// Runs a relay whose process ends inside a handler.
fn crash() -> Result<(), Failure> {
    let status = std::process::Command::new(std::env::current_exe()?)
        .arg("crash")
        .args(std::env::args().skip(2))
        .status()?;
    if status.code() == Some(9) { Ok(()) } else { Err(format!("the relay ended with {status}").into()) }
}
