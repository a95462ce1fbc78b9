//! `outbox erase`.

use super::{Context, filter};
use crate::{
    args,
    failure::{Exit, Failure},
    table::{cell, count},
};
use outbox_core::operate::{Erase, EraseReport};
use serde_json::{Value, json};

/// The maximum number of row ids to list in the error about rows that couldn't be erased.
const MAX_LISTED_ROWS: usize = 20;

/// Parses `--aggregate` into its type and id, as `outbox list` does.
pub(super) fn aggregate(args: &args::Erase) -> Result<(String, String), Failure> {
    let filter =
        filter::parse(&args::Filter { aggregate: Some(args.aggregate.clone()), ..args::Filter::default() })?;
    let both = filter.aggregate_type.zip(filter.aggregate_id);
    both.ok_or_else(|| Failure::usage("--aggregate needs a type and an id, such as customer/7"))
}

pub(super) async fn run(context: &mut Context<'_>, args: &args::Erase) -> Result<Exit, Failure> {
    let (aggregate_type, aggregate_id) = aggregate(args)?;
    let mut request = Erase::new(&aggregate_type, &aggregate_id);
    let events = |report: &EraseReport| {
        let events = count(report.events, "event");
        let aggregate = cell(&args.aggregate);
        format!(
            "{events} of {aggregate}, with {} that some handler hasn't had",
            report.undelivered.min(report.events)
        )
    };
    if args.dry_run || !args.yes {
        request.dry_run = true;
        let counted = context.target.store.erase(&request).await?;
        if args.dry_run || counted.events == 0 {
            context.print(|| format!("would delete {}", events(&counted)), || to_json(&counted, true));
            return check(context, &request, &counted).await;
        }
        context.console.confirm(&format!(
            "In {}, this deletes {}.\nIt includes their deliveries, failed attempts and receipts, and archives nothing.",
            context.target.url,
            events(&counted)
        ))?;
    }
    request.dry_run = false;
    let report = context.target.store.erase(&request).await?;
    context.print(|| format!("deleted {}", events(&report)), || to_json(&report, false));
    check(context, &request, &report).await
}

/// Warns that no event has this aggregate, and suggests close matches. A typo would otherwise look like a customer
/// without data.
async fn warn_of_no_match(context: &mut Context<'_>, request: &Erase<'_>) -> Result<(), Failure> {
    let aggregate = format!("{}/{}", request.aggregate_type, request.aggregate_id);
    context.console.print_error(&format!(
        "warning: no stored event has the aggregate {aggregate:?}; the type and the id must match exactly, including their case"
    ));
    filter::warn_of_white_space(context, "aggregate", [request.aggregate_type, request.aggregate_id]);
    for close in request.close_matches(&*context.target.store).await? {
        context.console.print_error(&format!("did you mean {close:?}?"));
    }
    Ok(())
}

async fn check(
    context: &mut Context<'_>,
    request: &Erase<'_>,
    report: &EraseReport,
) -> Result<Exit, Failure> {
    if report.left.is_empty() {
        if report.events == 0 {
            warn_of_no_match(context, request).await?;
        }
        return Ok(Exit::Success);
    }
    let named: Vec<_> = report.left.iter().take(MAX_LISTED_ROWS).map(ToString::to_string).collect();
    Err(Failure::refused(format!(
        "{} left, because relays are handling their events or they can't be read: {}{}; repeat the command, if necessary after `outbox pause --all`. If `outbox show ID` can't read a row, correct the column that it names first",
        count(report.left.len() as u64, "row"),
        named.join(", "),
        if report.left.len() > MAX_LISTED_ROWS { " and more" } else { "" }
    )))
}

fn to_json(report: &EraseReport, dry_run: bool) -> Value {
    let left: Vec<_> = report.left.iter().map(|id| id.0).collect();
    json!({ "dry_run": dry_run, "count": report.events, "undelivered": report.undelivered, "left": left })
}
