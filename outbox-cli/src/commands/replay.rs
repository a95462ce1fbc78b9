//! `outbox replay`.

use super::{
    Context, filter, operator_name, repair,
    selection::{self, Counter, row_ids},
};
use crate::{
    args,
    failure::{Exit, Failure},
    table::count,
};
use outbox_core::{
    ErrorClass,
    operate::{ListFilter, OperateError, Repair, Repeat, StateFilter},
    spi::{CallAction, ReplayOrder, RowState},
};

/// Requires exactly one of ids, filters and `--all`, so that nobody replays everything by accident.
pub(super) fn check(args: &args::Replay) -> Result<(), Failure> {
    if args.filter.waits_for.is_some() {
        return Err(Failure::usage(
            "--waits-for selects a backlog, which has no dead letters; use --handler",
        ));
    }
    if args.repeat_calls && args.ids.is_empty() {
        return Err(Failure::usage(
            "--repeat-calls deletes stored results, so it needs the ids of the dead letters",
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
    let repeat = if args.repeat_calls { Repeat::AllCalls } else { Repeat::UncertainCalls };
    let replay = Repair::Replay { repeat, by: &by, reason };
    if args.ids.is_empty() {
        return replay_matching(context, args, replay).await;
    }

    let mut order = ReplayOrder::default();
    let ids = order.arrange(row_ids(&args.ids));
    let mut selected = selection::of_ids(context, &ids, RowState::replay).await?;
    selected.calls.add(&*context.target.store, CallAction::Replay(repeat), &selected.rows).await?;
    selected.report_calls(context, args.call_again || args.repeat_calls || args.dry_run)?;
    if args.dry_run {
        return selected.print(context, "row", "replayed");
    }
    order.add(&*context.target.store, &selected.rows).await?;
    repair::of_ids(context, replay, &order.arrange(ids), &selected).await
}

async fn replay_matching(
    context: &mut Context<'_>,
    args: &args::Replay,
    replay: Repair<'_>,
) -> Result<Exit, Failure> {
    let mut filter = filter::resolve(context, &args.filter).await?;
    filter.state = StateFilter::Replayable;
    let uncertain = (filter.errors.class != Some(ErrorClass::Uncertain)).then(|| filter.exclude_uncertain());
    let mut order = ReplayOrder::default();
    let mut counter = Counter::new(context, &filter, args.limit).await?;
    counter.action = Some(CallAction::Replay(Repeat::UncertainCalls));
    while let Some(rows) = counter.next(context).await? {
        order.add(&*context.target.store, &rows).await?;
    }
    let mut selected = counter.finish(context).await?;
    selected.order = order;
    if let Some(uncertain) = uncertain {
        report_uncertain(context, &uncertain, args.limit, selected.uncertain).await?;
    }
    selected.report_calls(context, args.call_again || args.dry_run)?;

    if selected.total == 0 {
        context.print(|| "no matching dead letter can be replayed".to_owned(), || selected.json());
        return Ok(Exit::Success);
    }
    if args.dry_run {
        return selected.print(context, "dead letter", "replayed");
    }
    if !args.yes {
        context.console.confirm(&format!(
            "This replays {} in {}{}:\n{}",
            count(selected.total, "dead letter"),
            context.target.url,
            if selected.has_more { "; more match than --limit" } else { "" },
            selected.table()
        ))?;
    }
    repair::of_selection(context, replay, &selected).await
}

/// Prints how many uncertain dead letters the replay excludes: those of `filter`, and `others` that have another class.
async fn report_uncertain(
    context: &mut Context<'_>,
    filter: &ListFilter,
    limit: Option<u32>,
    others: u64,
) -> Result<(), Failure> {
    let uncertain = selection::of_filter(context, filter, limit).await?;
    let left_out = uncertain.total + others;
    if left_out > 0 {
        let more = if uncertain.has_more { "more than " } else { "" };
        let whose =
            if filter.handler.is_some() || others > 0 { " with the --handler that is uncertain" } else { "" };
        context.console.print_error(&format!(
            "{more}{} left out, because the effect may have happened; check the other system, then use --class uncertain{whose}",
            count(left_out, "uncertain dead letter")
        ));
    }
    Ok(())
}
