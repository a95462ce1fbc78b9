//! `outbox replay`.

use super::{
    Context, filter, operator_name,
    rows::{RowResult, for_each_row, report},
    selection, uncertain,
};
use crate::{
    args,
    failure::{Exit, Failure},
    json,
    table::count,
};
use outbox_core::{
    operate::{ListFilter, OperateError, ReplayPlan},
    spi::RowState,
};
use serde_json::json;

const ACTION: &str = "the replay";

/// Requires exactly one of ids, filters and `--all`, so that nobody replays everything by accident.
pub(super) fn check(args: &args::Replay) -> Result<(), Failure> {
    if args.filter.waits_for.is_some() {
        return Err(Failure::usage(
            "--waits-for selects a backlog, which has no dead letters; use --handler",
        ));
    }
    let has_filters = filter::is_given(&args.filter)?;
    match (!args.ids.is_empty(), has_filters, args.all) {
        (false, false, false) => Err(Failure::usage(
            "nothing to replay; pass the ids of dead letters, filters such as --event, or --all",
        )),
        (true, false, false) | (false, true, false) | (false, false, true) => Ok(()),
        _ => Err(Failure::usage("ids, filters and --all cannot be combined; pass only one of them")),
    }
}

pub(super) async fn run(context: &mut Context<'_>, args: &args::Replay) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    OperateError::check_texts(&by, reason)?;
    if args.ids.is_empty() {
        return replay_matching(context, args, &by).await;
    }
    let selected = selection::of_ids(context, &args.ids, RowState::replay).await;
    match &selected {
        Ok(selected) => uncertain::warn_of_repeats(context, ACTION, &selected.rows),
        Err(_) if args.dry_run => {}
        Err(_) => uncertain::warn_of_unread_history(context),
    }
    if args.dry_run {
        return selected?.print(context, "be replayed");
    }
    let store = &context.target.store;
    let by = &*by;
    let results =
        for_each_row(&args.ids, |id| async move { store.replay(id, by, reason).await.map(Some) }).await;
    report(context, "replayed", results).await
}

async fn replay_matching(context: &mut Context<'_>, args: &args::Replay, by: &str) -> Result<Exit, Failure> {
    let mut filter = filter::resolve(context, &args.filter).await?;
    let uncertain = filter.exclude_uncertain();
    let plan = ReplayPlan::find(&*context.target.store, &filter, args.limit).await?;
    if let Some(uncertain) = uncertain {
        report_uncertain(context, &uncertain, args.limit, plan.uncertain_in_history().len()).await?;
    }
    let found = plan.rows().len() as u64;
    let more = if plan.is_complete() { "" } else { "; more match than --limit" };
    filter::explain_result(context, &filter, plan.rows());
    uncertain::warn_of_repeats(context, ACTION, plan.rows());
    if args.dry_run || found == 0 {
        let text = || match found {
            0 => "no matching dead letter can be replayed".to_owned(),
            _ => format!(
                "{}\n{} would be replayed{more}",
                filter::table(plan.rows()).text(),
                count(found, "dead letter")
            ),
        };
        let json =
            || json!({ "dry_run": true, "rows": json::rows(plan.rows()), "truncated": !plan.is_complete() });
        context.print(text, json);
        return Ok(Exit::Success);
    }
    if !args.yes {
        context.console.confirm(&format!(
            "This replays {} in {}{more}:\n{}",
            count(found, "dead letter"),
            context.target.url,
            filter::table(plan.rows()).text()
        ))?;
    }
    let reason = args.operator.reason.as_deref();
    let reports = plan.execute(&*context.target.store, by, reason).await?;
    let results = reports.into_iter();
    let results = results.map(|done| RowResult { id: done.dead_letter, result: done.result.map(Some) });
    report(context, "replayed", results.collect()).await
}

/// Prints how many uncertain dead letters the replay excludes: those of `filter`, and `others` that have another class.
async fn report_uncertain(
    context: &mut Context<'_>,
    filter: &ListFilter,
    limit: u32,
    others: usize,
) -> Result<(), Failure> {
    let plan = ReplayPlan::find(&*context.target.store, filter, limit).await?;
    let left_out = plan.rows().len() + others;
    if left_out > 0 {
        let more = if plan.is_complete() { "" } else { "more than " };
        let whose =
            if filter.handler.is_some() || others > 0 { " with the --handler that is uncertain" } else { "" };
        context.console.print_error(&format!(
            "{more}{} left out, because the effect may have happened; check the other system, then use --class uncertain{whose}",
            count(left_out as u64, "uncertain dead letter")
        ));
    }
    Ok(())
}
