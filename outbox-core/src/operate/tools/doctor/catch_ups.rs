//! Finds catch-ups that are stalled or wait for busy ordering keys.

use super::{CheckResult, Context, Finding, OutboxTools};
use crate::store::catch_up::Job;
use chrono::TimeDelta;

/// The time without progress after which a catch-up (delivering past events to one handler) counts as stalled. A
/// running relay would resume the catch-up sooner.
const STALLED_AFTER: TimeDelta = TimeDelta::minutes(1);

pub(super) async fn unfinished(cx: &Context<'_, impl OutboxTools>) -> CheckResult {
    let finding = |job: &Job| {
        let busy = job.busy_keys.as_ref().map_or(0, std::collections::BTreeMap::len);
        let (reason, fix) = if cx.at - job.stored_at >= STALLED_AFTER {
            (
                "no process continues it".to_owned(),
                "start a relay of this release, or repeat the catch-up".to_owned(),
            )
        } else if busy > 0 {
            let pause = cx.store.command("pause --all");
            let resume = cx.store.command("resume --all");
            let fix = format!("if this lasts, run `{pause}` until it has ended, and then `{resume}`");
            (format!("it waits for ordering keys that relays are handling: {busy}"), fix)
        } else {
            return None;
        };
        Some(Finding::warning(
            "catch-up-unfinished",
            format!("the catch-up of {} by {} hasn't ended; {reason}", job.handler, job.by),
            "until then the handler lacks events, a key can end on an old one, and no events are purged",
            fix,
        ))
    };
    Ok(cx.store.control().await?.catch_ups.iter().filter_map(finding).collect())
}
