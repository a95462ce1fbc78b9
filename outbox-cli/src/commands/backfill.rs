//! `outbox backfill`.

use super::{Context, operator_name};
use crate::{
    args::BackfillAction,
    console::progress_bar,
    failure::{Exit, Failure},
    json,
    table::{Table, cell, count, optional, time},
};
use chrono::TimeDelta;
use outbox_core::operate::{BackfillBacklog, BackfillRun, BackfillState, BackfillWait};
use serde_json::json;
use std::time::{Duration, Instant};

/// The interval at which `--wait` reads the run.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);

/// The time without a write after which `--wait` reports that no process works on the run.
const UNATTENDED_AFTER: TimeDelta = TimeDelta::seconds(45);

/// The wait for handlers that `--wait` doesn't report, because each page of a healthy run can have it.
const USUAL_WAIT: TimeDelta = TimeDelta::seconds(10);

pub(super) async fn run(context: &mut Context<'_>, action: &BackfillAction) -> Result<Exit, Failure> {
    match action {
        BackfillAction::List => list(context).await,
        BackfillAction::Start { name, wait, by } => start(context, name, *wait, by.as_deref()).await,
        BackfillAction::Cancel { name, by } => {
            let run = context.target.store.cancel_backfill(name, &operator_name(by.as_deref())?).await?;
            let text = || {
                format!(
                    "cancelled {} after {}; its stored events are still delivered",
                    cell(name),
                    totals(&run)
                )
            };
            context.print(text, || json::backfill(&run));
            Ok(Exit::Success)
        }
    }
}

async fn list(context: &mut Context<'_>) -> Result<Exit, Failure> {
    let control = context.target.store.control().await?;
    let has_no_run = |name: &&String| control.backfills.iter().all(|run| run.name != **name);
    let new: Vec<_> = control.announced_backfills.iter().filter(has_no_run).collect();
    let text = || {
        let never = new.iter().map(|name| format!("{} has never been started", cell(name)));
        let gaps = control.backfills.iter().flat_map(|run| {
            let texts = run.describe_left_out().into_iter().chain(run.describe_unseen());
            texts.map(|text| format!("{}: {}", cell(&run.name), cell(&text)))
        });
        let lines: Vec<_> = table(&control.backfills).into_iter().chain(gaps).chain(never).collect();
        if lines.is_empty() { "no relay has announced a backfill".to_owned() } else { lines.join("\n") }
    };
    let runs = control.backfills.iter().map(json::backfill);
    let new = new.iter().map(|name| json!({ "name": name, "state": "not-started" }));
    context.print(text, || json!({ "backfills": runs.chain(new).collect::<Vec<_>>() }));
    Ok(Exit::Success)
}

/// Formats runs as a table, or returns `None` if there are none.
pub(super) fn table(runs: &[BackfillRun]) -> Option<String> {
    let mut table = Table::new(&[
        "BACKFILL",
        "STATE",
        "PROGRESS",
        "ROWS",
        "LEFT OUT",
        "STARTED (UTC)",
        "BY",
        "WAITS BECAUSE",
    ]);
    for run in runs {
        table.add(vec![
            cell(&run.name),
            run.state.to_string(),
            run.percent().map_or_else(|| "-".to_owned(), |percent| format!("{percent} %")),
            run.rows.to_string(),
            run.left_out.to_string(),
            time(run.started_at),
            cell(&run.started_by),
            optional(run.wait.as_ref().map(|wait| &*wait.reason)),
        ]);
    }
    (!table.is_empty()).then(|| table.without_empty("WAITS BECAUSE").text())
}

async fn start(
    context: &mut Context<'_>,
    name: &str,
    waits: bool,
    by: Option<&str>,
) -> Result<Exit, Failure> {
    let started = context.target.store.start_backfill(name, &operator_name(by)?).await?;
    if !waits {
        let list = context.target.store.command("backfill list");
        context.print(
            || format!("started {}; `{list}` shows its progress", cell(name)),
            || json::backfill(&started),
        );
        return Ok(Exit::Success);
    }

    let ended = wait_for_end(context, &started).await;
    context.console.end_progress();
    let (run, backlog) = ended?;
    context.print(|| format!("{} {} after {}", run.state, cell(name), totals(&run)), || json::backfill(&run));
    if backlog.dead > 0 {
        let list = context.target.store.command(&format!("list --unresolved --correlation {}", run.id));
        let (dead, error) = (count(backlog.dead, "dead letter"), optional(backlog.dead_error.as_deref()));
        return Err(Failure::refused(format!("the run has {dead} ({error}); `{list}` shows them")));
    }
    if backlog.blocked > 0 {
        context
            .console
            .print_error(&format!("older dead letters hold up {}", count(backlog.blocked, "event")));
    }
    if let Some(rows) = run.describe_unseen() {
        return Err(Failure::refused(format!("the run may be incomplete: {rows}")));
    }
    match (run.state, run.describe_left_out()) {
        (BackfillState::Finished, None) => Ok(Exit::Success),
        (BackfillState::Finished, Some(rows)) => {
            Err(Failure::refused(format!("{}; the log of the service has each key", cell(&rows))))
        }
        _ => {
            Err(Failure::refused(format!("{} has cancelled the run", optional(run.cancelled_by.as_deref()))))
        }
    }
}

/// Shows the progress of a run until it has ended, and its events are handled. It outlasts an outage of the database, as the run does.
async fn wait_for_end(
    context: &mut Context<'_>,
    started: &BackfillRun,
) -> Result<(BackfillRun, BackfillBacklog), Failure> {
    let run = wait_for_last_page(context, started).await?;
    if run.state != BackfillState::Finished {
        return Ok((run, BackfillBacklog::default()));
    }
    let finished = Instant::now();
    loop {
        match context.target.store.backfill_backlog(run.id).await {
            // After a dead letter, retries can't change the result.
            Ok(backlog) if backlog.waiting == 0 && (backlog.retried == 0 || backlog.dead > 0) => {
                return Ok((run, backlog));
            }
            Ok(backlog) => {
                let is_unusual = USUAL_WAIT.to_std().is_ok_and(|usual| finished.elapsed() >= usual);
                let reason =
                    backlog.waiting_error.as_deref().unwrap_or("handlers haven't finished its last events");
                context.console.show_progress(&bar(&run), is_unusual.then_some(reason));
            }
            Err(error) if error.is_transient() => context.console.show_progress("", Some(&error.to_string())),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
}

/// Fails if dead letters stop the run, because only an operator can resolve those.
async fn wait_for_last_page(
    context: &mut Context<'_>,
    started: &BackfillRun,
) -> Result<BackfillRun, Failure> {
    loop {
        match context.target.store.control().await {
            Ok(control) => {
                let Some(run) = control.backfills.iter().find(|run| run.id == started.id) else {
                    return Err(Failure::refused("another start has replaced the run"));
                };
                if !run.is_running() {
                    return Ok(run.clone());
                }
                if let Some(wait) = run.wait.as_ref().filter(|wait| wait.is_for_dead_letters) {
                    return Err(Failure::refused(format!("the run waits, because {}", cell(&wait.reason))));
                }
                let is_unattended = control.at - run.updated_at > UNATTENDED_AFTER;
                let is_unusual =
                    |wait: &&BackfillWait| !wait.is_for_handlers || control.at - wait.since >= USUAL_WAIT;
                let wait = run.wait.as_ref().filter(is_unusual).map(|wait| &*wait.reason);
                context.console.show_progress(
                    &bar(run),
                    if is_unattended { Some("no process continues it") } else { wait },
                );
            }
            Err(error) if error.is_transient() => context.console.show_progress("", Some(&error.to_string())),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
}

fn bar(run: &BackfillRun) -> String {
    let rows = count(run.rows + run.left_out, "row");
    let Some(percent) = run.percent() else { return rows };
    progress_bar(percent, &rows)
}

fn totals(run: &BackfillRun) -> String {
    format!("{} with {}", count(run.rows, "row"), count(run.events, "event"))
}
