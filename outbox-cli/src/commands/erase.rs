//! `outbox erase`.

use super::{Context, filter};
use crate::{
    args,
    failure::{Exit, Failure},
    table::{Table, cell, count, optional, span},
};
use outbox_core::operate::{Erase, EraseReport, KeptRow, OperateError};
use serde_json::{Value, json};

/// The most rows that the table of the remaining rows lists.
const MAX_LISTED_ROWS: usize = 50;

/// Parses `--aggregate` into its type and id, as `outbox list` does.
pub(super) fn aggregate(args: &args::Erase) -> Result<Option<(String, String)>, Failure> {
    let filter =
        filter::parse(&args::Filter { aggregate: args.aggregate.clone(), ..args::Filter::default() })?;
    if filter.aggregate_type.is_some() && filter.aggregate_id.is_none() {
        return Err(Failure::usage("--aggregate needs a type and an id, such as customer/7"));
    }
    Ok(filter.aggregate_type.zip(filter.aggregate_id))
}

pub(super) async fn run(context: &mut Context<'_>, args: &args::Erase) -> Result<Exit, Failure> {
    let aggregate = aggregate(args)?;
    let aggregate = aggregate.as_ref().map(|(kind, id)| (kind.as_str(), id.as_str()));
    let mut request = Erase::selecting(aggregate, args.header.clone());
    request.wait = args.wait.map_or_default(|wait| wait.0);
    request.delete_scheduled = args.delete_scheduled;
    request.delete_dead_letters = args.delete_dead_letters;
    request.delete_without_header = args.delete_without_header;

    let report = erase(context, args, &mut request).await?;
    let verb = if request.dry_run { "would delete" } else { "deleted" };
    let text = || format!("{verb} {}{}", events(args, &report), left_rows(&report.left));
    context.print(text, || to_json(&report, request.dry_run));
    if !report.is_complete() {
        return Err(OperateError::Incomplete(Box::new(report)).into());
    }
    if report.matches == 0 {
        warn_of_no_match(context, args);
    }
    Ok(Exit::Success)
}

/// Asks for confirmation, and erases. It leaves `request.dry_run` set if it has only counted.
async fn erase(
    context: &mut Context<'_>,
    args: &args::Erase,
    request: &mut Erase<'_>,
) -> Result<EraseReport, Failure> {
    if args.dry_run || !args.yes {
        request.dry_run = true;
        let counted = context.target.store.erase(request).await?;
        let waits = !request.wait.is_zero() && !counted.left.is_empty();
        if args.dry_run || (counted.events == 0 && !waits) {
            return Ok(counted);
        }
        let wait =
            format!("\nIt also deletes the events that handlers finish within {}.", span(request.wait));
        context.console.confirm(&format!(
            "In {}, this deletes {}.\nIt includes their deliveries, failed attempts and recorded calls, and archives nothing.{}",
            context.target.url,
            events(args, &counted),
            if waits { &wait } else { "" }
        ))?;
    }
    request.dry_run = false;
    match context.target.store.erase(request).await {
        Err(OperateError::Incomplete(report)) => Ok(*report),
        result => Ok(result?),
    }
}

/// Formats the selection, such as `customer/7 and tenant=acme`.
fn selection(args: &args::Erase) -> String {
    let headers = args.header.iter().map(ToString::to_string);
    args.aggregate.clone().into_iter().chain(headers).collect::<Vec<_>>().join(" and ")
}

fn events(args: &args::Erase, report: &EraseReport) -> String {
    let events = count(report.events, "event");
    format!(
        "{events} of {}, with {} that some handler hasn't had",
        cell(&selection(args)),
        report.undelivered
    )
}

/// Formats the remaining rows as a table below the first line, or returns an empty text.
fn left_rows(left: &[KeptRow]) -> String {
    if left.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["ID", "EVENT", "HANDLER", "STAYS BECAUSE"]);
    for KeptRow { id, event, handler, reason, .. } in left.iter().take(MAX_LISTED_ROWS) {
        let reason = reason.as_str().to_owned();
        table.add(vec![id.to_string(), optional(event.as_deref()), optional(handler.as_deref()), reason]);
    }
    let more = match left.len().saturating_sub(MAX_LISTED_ROWS) {
        0 => String::new(),
        more => format!("\nand {more} more, which --json lists"),
    };
    format!("\n{}{more}", table.without_empty("HANDLER").text())
}

/// Warns that no event matches. A typo would otherwise look like a customer without data.
fn warn_of_no_match(context: &mut Context<'_>, args: &args::Erase) {
    context.console.print_error(&format!(
        "warning: no stored event has {:?}; names and values must match exactly, including their case",
        selection(args)
    ));
    filter::warn_of_white_space(
        context,
        "aggregate",
        args.aggregate.iter().flat_map(|both| both.splitn(2, '/')),
    );
}

fn to_json(report: &EraseReport, dry_run: bool) -> Value {
    let row = |row: &KeptRow| json!({ "id": row.id.to_string(), "event": row.event, "handler": row.handler, "reason": row.reason.as_str() });
    let received = report
        .received
        .as_ref()
        .map(|received| json!({ "count": received.events, "command": received.command }));
    json!({
        "dry_run": dry_run,
        "count": report.events,
        "undelivered": report.undelivered,
        "left": report.left.iter().map(|row| row.id.to_string()).collect::<Vec<_>>(),
        "left_rows": report.left.iter().map(row).collect::<Vec<_>>(),
        "received": received,
    })
}
