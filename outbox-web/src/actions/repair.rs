//! Replays, skips and retries events in batches, and records each in the audit trail.

use super::selected::{self, Outcome};
use crate::{context::Context, failure::Failure};
use axum::response::Response;
use outbox_core::{
    RowId, StoreError,
    operate::{Repair, RepairReport, Repeat},
    spi::{CallAction, RepairSteps, ReplayOrder, rows_by_id},
};
use std::{collections::BTreeSet, sync::Arc};

/// The most refusals of a batch for which the console looks up who was faster.
const MAX_EXPLAINED_REFUSALS: usize = 20;

/// The console never deletes a stored result.
pub(super) const REPLAY: CallAction = CallAction::Replay(Repeat::UncertainCalls);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairKind {
    Replay,
    Skip,
    Retry,
}

impl RepairKind {
    /// Returns the word for an event after the action.
    pub(super) fn done(self) -> &'static str {
        match self {
            Self::Replay => "replayed",
            Self::Skip => "skipped",
            Self::Retry => "due now",
        }
    }

    /// Acts on selected events, oldest first, and responds with their results.
    pub(super) async fn of_selected(
        self,
        cx: &Arc<Context>,
        ids: BTreeSet<RowId>,
        reason: Option<&str>,
    ) -> Result<Response, Failure> {
        let ids = cx.shared.query(|store| async move {
            let (ids, mut order) = (Vec::from_iter(ids), ReplayOrder::default());
            if self == Self::Replay && ids.len() > 1 {
                order.add(&*store, &rows_by_id(&*store, &ids).await?).await?;
            }
            Ok::<_, StoreError>(order.arrange(ids))
        });
        let ids = ids.await?;
        let mut outcomes = Vec::new();
        if let Err(failure) = self.of_batch(cx, &ids, reason, &mut outcomes).await {
            for &id in &ids[outcomes.len()..] {
                outcomes.push((id, Err(selected::explain(cx, id, failure.clone()).await)));
            }
        }
        selected::outcome(cx, self.done(), outcomes)
    }

    /// Acts on a batch, and adds the results to `outcomes`. After a failure of the database, the remaining events have none.
    pub(super) async fn of_batch(
        self,
        cx: &Arc<Context>,
        ids: &[RowId],
        reason: Option<&str>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Failure> {
        let mut steps = RepairSteps::new(ids);
        let mut explained = 0;
        while !steps.is_finished() {
            let reports;
            (steps, reports) = self.commit_next(cx, steps, reason.map(str::to_owned)).await?;
            for report in reports {
                let has_failed = report.is_failure();
                let RepairReport { id, result, .. } = report;
                let result = match result.map_err(Failure::from) {
                    Err(failure) if has_failed => return Err(failure),
                    Err(refusal) if explained < MAX_EXPLAINED_REFUSALS => {
                        explained += 1;
                        Err(selected::explain(cx, id, refusal).await)
                    }
                    result => result,
                };
                outcomes.push((id, result));
            }
        }
        Ok(())
    }

    /// Carries out one transaction, and records its events in the audit trail.
    async fn commit_next(
        self,
        cx: &Arc<Context>,
        mut steps: RepairSteps,
        reason: Option<String>,
    ) -> Result<(RepairSteps, Vec<RepairReport>), Failure> {
        let committed = cx.change(|cx| async move {
            let (by, reason) = (cx.operator.name(), reason.as_deref());
            let (verb, repair) = match self {
                Self::Replay => ("replay", Repair::Replay { repeat: Repeat::UncertainCalls, by, reason }),
                Self::Skip => ("skip", Repair::Skip { by, reason }),
                Self::Retry => ("retry-now", Repair::RetryNow),
            };
            let reports = steps.next(&*cx.shared.store, repair).await?;
            for report in reports.iter().filter(|report| report.result.is_ok()) {
                cx.report(verb, &report.id.to_string(), reason);
            }
            Ok((steps, reports))
        });
        committed.await
    }
}
