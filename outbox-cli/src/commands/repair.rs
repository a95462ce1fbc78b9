//! Carries out `outbox replay`, `outbox skip` and `outbox retry-now`.

use super::{
    Context,
    report::{RowReport, RowResult},
    selection::Selection,
};
use crate::{
    console::progress_bar,
    failure::{Exit, Failure},
    table::count,
};
use outbox_core::{
    RowId,
    operate::{Matches, Repair, RepairReport},
    spi::RepairSteps,
};

/// Acts on the rows with these ids, except the rows that `checked` has refused.
pub(super) async fn of_ids(
    context: &mut Context<'_>,
    repair: Repair<'_>,
    ids: &[RowId],
    checked: &Selection,
) -> Result<Exit, Failure> {
    let mut report = RowReport::new(verb(repair));
    for part in ids.chunk_by(|first, next| checked.refusal(*first).or(checked.refusal(*next)).is_none()) {
        if let Some(refusal) = checked.refusal(part[0]) {
            report.add(context, vec![RowResult { id: part[0], result: Err(refusal) }]).await;
        } else if !apply(context, repair, part, ids.len() as u64, &mut report).await? {
            break;
        }
    }
    context.console.end_progress();
    report.finish(context)
}

/// Acts on the rows that a filter has selected.
pub(super) async fn of_selection(
    context: &mut Context<'_>,
    repair: Repair<'_>,
    selection: &Selection,
) -> Result<Exit, Failure> {
    if selection.has_more {
        context.console.print_error("more rows match than --limit; repeat the command for them");
    }
    let Some(matches) = selection.second_pass() else {
        let ids = selection.order.clone().arrange(selection.rows.iter().map(|row| row.id).collect());
        return of_ids(context, repair, &ids, selection).await;
    };
    let mut report = RowReport::new(verb(repair));
    let ended = of_matches(context, repair, matches, selection, &mut report).await;
    context.console.end_progress();

    let mut totals = format!("{} {}, {} refused", count(report.done, "row"), verb(repair), report.refused);
    let rest = selection.total - report.rows();
    match ended {
        Ok(true) if rest == 0 => {}
        Ok(true) => totals = format!("{totals}; {rest} no longer matched"),
        stopped => {
            totals = format!("{totals}; repeat the command for the rest");
            report.failure = stopped.err().or(report.failure);
        }
    }
    context.console.print_error(&totals);
    report.finish(context)
}

/// Acts on the selected rows that still match. Rows that have begun to match since the confirmation are left out. Returns false if a failure has been reported.
async fn of_matches(
    context: &mut Context<'_>,
    repair: Repair<'_>,
    mut matches: Matches,
    selection: &Selection,
    report: &mut RowReport,
) -> Result<bool, Failure> {
    let mut order = selection.order.clone();
    while report.rows() < selection.total
        && let Some(batch) = matches.next(&*context.target.store).await?
    {
        let mut ids = batch.ids();
        ids.retain(|id| selection.has(*id));
        if !apply(context, repair, &order.arrange(ids), selection.total, report).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Acts on rows, and prints the results of each transaction. Returns false after a failure, because the other rows would fail too.
async fn apply(
    context: &mut Context<'_>,
    repair: Repair<'_>,
    ids: &[RowId],
    total: u64,
    report: &mut RowReport,
) -> Result<bool, Failure> {
    let result = |RepairReport { id, result, .. }| RowResult {
        id,
        result: result.map(|new| (new != id).then_some(new)),
    };
    let mut steps = RepairSteps::new(ids);
    let mut has_failed = false;
    while !steps.is_finished() {
        let reports = steps.next(&*context.target.store, repair).await?;
        has_failed = reports.last().is_some_and(RepairReport::is_failure);
        context.console.end_progress();
        report.add(context, reports.into_iter().map(result).collect()).await;
        if total > Repair::MAX_BATCH_ROWS as u64 {
            let rows = format!("{} of {}", report.rows(), count(total, "row"));
            context.console.show_progress(&progress_bar(report.rows() * 100 / total, &rows), None);
        }
    }
    Ok(!has_failed)
}

fn verb(repair: Repair<'_>) -> &'static str {
    match repair {
        Repair::Replay { .. } => "replayed",
        Repair::Skip { .. } => "skipped",
        Repair::RetryNow => "due now",
    }
}
