//! Raises a `Note` each night at 02:00 in Berlin. `tests/upgrades/schedules.rs` checks the stored occurrences.

use crate::{
    Service,
    clock::pass_at,
    shop::{Failure, Mail, Note},
};

/// The start of the command. The rest is a time, optionally followed by ` in ` and another zone.
pub(crate) const COMMAND: &str = "schedules-at-";

/// Stores and delivers all that is due at the time of the command.
pub(crate) async fn pass(service: &Service, command: &str) -> Result<(), Failure> {
    let (now, zone) =
        command[COMMAND.len()..].split_once(" in ").unwrap_or((&command[COMMAND.len()..], "Europe/Berlin"));
    let relay = service.relay_with(Mail::Send, |router| {
        router.recurring("shop.nightly", "0 2 * * *", zone, |at| Note {
            label: format!("nightly/{}", at.date_naive()),
        })
    })?;
    while pass_at(&relay, now).await? > 0 {}
    Ok(())
}
