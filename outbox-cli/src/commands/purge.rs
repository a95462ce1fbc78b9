//! `outbox purge`.

use super::Context;
use crate::{
    archive::ArchiveFile,
    args,
    failure::{Exit, Failure},
    table::count,
};
use outbox_core::{
    Archive,
    operate::{Purge, PurgeTarget},
    spi::{PurgeStop, exact_span, purge_in_batches},
};
use serde_json::json;
use std::time::Duration;

/// The maximum time that a purge waits for another purge, or for a catch-up (resending past events to a handler).
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(context: &mut Context<'_>, args: &args::Purge) -> Result<Exit, Failure> {
    let (target, noun) = match (args.resolved, args.history) {
        (true, _) => (PurgeTarget::Resolved, "resolved dead letter"),
        (_, true) => (PurgeTarget::History, "failed attempt"),
        _ => (PurgeTarget::Dispatched, "dispatched row"),
    };
    let purge = Purge { target, older_than: args.older_than.0, limit: args.limit };
    if !args.yes || args.dry_run {
        let n = context.target.store.purgeable(&purge).await?;
        let more = if n == u64::from(args.limit) { " (the --limit; there may be more)" } else { "" };
        let what = format!(
            "{} in {}, finished more than {} ago{more}",
            count(n, noun),
            context.target.url,
            exact_span(args.older_than.0)
        );
        if args.dry_run || (n == 0 && !args.without_archive) {
            context.print(|| format!("would delete {what}"), || json!({ "dry_run": true, "count": n }));
            return Ok(Exit::Success);
        }
        let repeated = match target {
            PurgeTarget::Dispatched => {
                " Events from other services are handled again if they are published again."
            }
            _ => "",
        };
        context.console.confirm(&format!("This deletes {what}.{repeated}"))?;
    }
    let mut store = context.target.store.clone();
    if args.without_archive {
        store.end_archive().await?;
    }
    if let Some(path) = &args.archive {
        let file = ArchiveFile::open(path)?;
        store = context
            .target
            .connection
            .archived_to(Archive::new(move |rows| std::future::ready(file.append(&rows))));
    }
    let deleted = match purge_in_batches(&*store, purge, BUSY_TIMEOUT).await {
        (deleted, None) => deleted,
        (_, Some(PurgeStop::Failed(error))) => return Err(error.into()),
        (deleted, Some(PurgeStop::Busy)) => {
            return Err(Failure::refused(format!(
                "another purge is running, or a catch-up needs the events; this one deleted {} so far; try again later, or run `outbox doctor` if this persists",
                count(deleted, noun)
            )));
        }
    };
    context.print(
        || format!("deleted {}", count(deleted, noun)),
        || json!({ "dry_run": false, "count": deleted }),
    );
    Ok(Exit::Success)
}
