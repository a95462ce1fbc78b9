//! `outbox process-again`, `outbox retry-now` and `outbox release`.

use super::{
    Context, filter, operator_name, repair,
    report::{RowReport, RowResult},
    selection::{self, Counter, row_ids},
    uncertain,
};
use crate::{
    args::{ProcessAgain, Release, RetryNow},
    failure::{Exit, Failure},
};
use outbox_core::{
    RowId,
    operate::{OperateError, Repair, StateFilter},
    spi::RowState,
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
    uncertain::warn_of_new_events(context, &ids).await;
    if !args.yes {
        confirm(context, &ids, "processed again by all handlers, which can repeat their effects").await?;
    }
    let store = &context.target.store;
    let by = &*by;
    let results =
        for_each_row(&ids, |id| async move { store.process_again(id, by, reason).await.map(Some) }).await;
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
        return repair::of_ids(context, Repair::RetryNow, &ids).await;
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
        confirm(context, &ids, "released if their lease has expired").await?;
    }
    let store = &context.target.store;
    let results = for_each_row(&ids, |id| async move { store.release(id).await.map(|()| None) }).await;
    report(context, "released", results).await
}

/// Shows the rows, whatever their states, and asks for confirmation. Fails if none of them exists.
pub(super) async fn confirm(context: &mut Context<'_>, ids: &[RowId], action: &str) -> Result<(), Failure> {
    selection::of_ids(context, ids, |_| Ok(())).await?.confirm(context, action).await
}
