//! `outbox process-again`, `outbox retry-now` and `outbox release`.

use super::{
    Context, filter, operator_name, repair,
    report::{RowReport, RowResult},
    selection::{self, Counter, Selection, row_ids},
};
use crate::{
    args::{ProcessAgain, Release, RetryNow},
    failure::{Exit, Failure},
};
use outbox_core::{
    RowId,
    operate::{ListFilter, ListedRow, OperateError, Repair, StateFilter},
    spi::{CallAction, RowState},
};

/// Runs `act` on each row in turn, and stops at the first database error. The remaining rows would fail too, each after
/// a timeout.
async fn for_each_row<F>(ids: &[RowId], mut act: impl FnMut(RowId) -> F) -> Vec<RowResult>
where
    F: Future<Output = Result<Option<RowId>, OperateError>>,
{
    let mut results = Vec::new();
    for &id in ids {
        let result = act(id).await;
        let has_failed = matches!(result, Err(OperateError::Store(_)));
        results.push(RowResult { id, result });
        if has_failed {
            break;
        }
    }
    results
}

async fn report(
    context: &mut Context<'_>,
    verb: &'static str,
    results: Vec<RowResult>,
) -> Result<Exit, Failure> {
    let mut report = RowReport::new(verb);
    report.add(context, results).await;
    report.finish(context)
}

pub(super) async fn process_again(context: &mut Context<'_>, args: &ProcessAgain) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    OperateError::check_texts(&by, reason)?;
    let ids = row_ids(&args.ids);
    let mut selected = selection::of_ids(context, &ids, RowState::process_again).await?;
    for event in selected.rows.iter().filter(|row| !row.id.is_delivery()) {
        // Its deliveries have the results of independent handlers.
        let mut filter = ListFilter::default();
        filter.message_id = Some(event.message_id);
        let mut rows = selection::of_filter(context, &filter, None).await?.rows;
        rows.retain(|row| row.id == event.id || row.id.is_delivery());
        let is_open =
            |row: &&ListedRow| row.id.is_delivery() && row.resolved_at.is_none() && row.replayed_as.is_none();
        for ListedRow { id, .. } in
            rows.iter().filter(is_open).filter(|row| !row.uncertain_handlers.is_empty())
        {
            context.console.print_error(&format!(
                "the uncertain delivery {id} stays open; skip it, because its replay would call once more"
            ));
        }
        selected.calls.add(&*context.target.store, CallAction::ProcessAgain, &rows).await?;
    }
    selected.report_calls(context, args.call_again)?;
    if !args.yes {
        selected.confirm(context, "processed again by all handlers, which can repeat their effects").await?;
    }
    let store = &context.target.store;
    let (by, selected) = (&*by, &selected);
    let process = |id| async move {
        selected.refusal(id).map_or(Ok(()), Err)?;
        store.process_again(id, by, reason).await.map(Some)
    };
    let results = for_each_row(&ids, process).await;
    report(context, "processed again", results).await
}

pub(super) async fn retry_now(context: &mut Context<'_>, args: &RetryNow) -> Result<Exit, Failure> {
    const ACTION: &str = "retried now";
    let ids = row_ids(&args.ids);
    if !ids.is_empty() {
        if args.dry_run {
            return selection::of_ids(context, &ids, RowState::retry_now)
                .await?
                .print(context, "row", ACTION);
        }
        return repair::of_ids(context, Repair::RetryNow, &ids, &Selection::default()).await;
    }

    let mut filter = filter::resolve(context, &args.filter).await?;
    // Scheduled events are pending too, but a filter must not deliver them early.
    filter.state = StateFilter::Retrying;
    filter.narrow_backlog();
    let selected = Counter::new(context, &filter, args.limit).await?.finish(context).await?;
    if args.dry_run {
        return selected.print(context, "row", ACTION);
    }
    if !args.yes && selected.total > 0 {
        selected.confirm(context, ACTION).await?;
    }
    repair::of_selection(context, Repair::RetryNow, &selected).await
}

pub(super) async fn release(context: &mut Context<'_>, args: &Release) -> Result<Exit, Failure> {
    let ids = row_ids(&args.ids);
    if !args.yes {
        let selected = selection::of_ids(context, &ids, |_| Ok(())).await?;
        selected.confirm(context, "released if their lease has expired").await?;
    }
    let store = &context.target.store;
    let results = for_each_row(&ids, |id| async move { store.release(id).await.map(|()| None) }).await;
    report(context, "released", results).await
}
