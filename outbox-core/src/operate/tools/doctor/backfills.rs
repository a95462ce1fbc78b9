//! Finds backfills that have left out or missed rows, are blocked, or have no process.

use super::{Context, Finding, OutboxTools};
use crate::{
    printed::{prose, shell},
    store::{BackfillRun, BackfillState},
};
use chrono::TimeDelta;

/// The time without a write, or with one obstacle, after which a run is reported. A process writes its run at least twice as often.
const STALLED_AFTER: TimeDelta = TimeDelta::minutes(1);

pub(super) fn findings(cx: &Context<'_, impl OutboxTools>, run: &BackfillRun) -> Vec<Finding> {
    let name = prose(&run.name);
    let command = |action: &str| cx.store.command(&format!("backfill {action} {}", shell(&run.name)));
    let (start, cancel) = (command("start"), command("cancel"));
    let mut findings = Vec::new();

    if let Some(rows) = run.describe_left_out().filter(|_| run.state != BackfillState::Cancelled) {
        findings.push(Finding::warning(
            "backfill-left-out",
            format!("the backfill {name} is incomplete: {}", prose(rows)),
            "its handlers lack those rows; the log of the service has each key",
            format!("correct the rows or the function, and run `{start}`; or accept it with `{cancel}`"),
        ));
    }

    if let Some(rows) = run.describe_unseen() {
        findings.push(Finding::warning(
            "backfill-unseen-rows",
            format!("the backfill {name} may be incomplete: {rows}"),
            "its handlers lack those rows, if they still exist",
            format!("run `{start}`; or, if the rows were deleted, accept it with `{cancel}`"),
        ));
    }

    let why = "its handlers lack the remaining rows";
    let obstacle = run.wait.as_ref().filter(|wait| !wait.is_for_handlers);
    if run.is_running() && cx.at - run.updated_at >= STALLED_AFTER {
        findings.push(Finding::warning(
            "backfill-abandoned",
            format!("the backfill {name} hasn't ended, and no process continues it"),
            why,
            format!("start a process that has a relay and this backfill, or run `{cancel}`"),
        ));
    } else if let Some(wait) = obstacle.filter(|wait| cx.at - wait.since >= STALLED_AFTER) {
        findings.push(Finding::warning(
            "backfill-blocked",
            format!("the backfill {name} waits, because {}", prose(&wait.reason)),
            why,
            format!("remove the cause, and the run continues by itself; or run `{cancel}`"),
        ));
    }
    findings
}
