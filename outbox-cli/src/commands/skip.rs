//! `outbox skip`.

use super::{
    Context, filter, operator_name, repair,
    selection::{self, Counter, Selection, row_ids},
};
use crate::{
    args::Skip,
    failure::{Exit, Failure},
    table::count,
};
use outbox_core::{
    RowId,
    operate::{BlockCause, BlockedKey, ListFilter, ListRequest, OperateError, Repair, StateFilter},
    spi::{CallAction, RowState, as_listed, shell},
};
use std::collections::BTreeSet;

const ACTION: &str = "resolved without being delivered";

/// Checks that `outbox skip` has ids or a filter, so that nobody skips everything by accident.
pub(super) fn check(args: &Skip) -> Result<(), Failure> {
    if !filter::is_given(&args.filter)? && args.ids.is_empty() {
        return Err(Failure::usage("nothing to skip; pass the ids of rows, or filters such as --handler"));
    }
    Ok(())
}

pub(super) async fn run(context: &mut Context<'_>, args: &Skip) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    OperateError::check_texts(&by, reason)?;
    let skip = Repair::Skip { by: &by, reason };
    let mut later = LaterRows::read(context).await;

    if args.ids.is_empty() {
        let selected = select(context, args, &mut later).await?;
        later.warn(context).await;
        if args.dry_run {
            return selected.print(context, "row", "skipped");
        }
        if !args.yes && selected.total > 0 {
            selected.confirm(context, ACTION).await?;
        }
        return repair::of_selection(context, skip, &selected).await;
    }

    let ids = row_ids(&args.ids);
    let mut selected = selection::of_ids(context, &ids, RowState::skip).await?;
    selected.calls.add(&*context.target.store, CallAction::Abandon, &selected.rows).await?;
    selected.report_calls(context, false)?;
    later.add(selected.rows.iter().map(|row| row.id));
    later.warn(context).await;
    if args.dry_run {
        return selected.print(context, "row", "skipped");
    }
    if !args.yes {
        selected.confirm(context, ACTION).await?;
    }
    repair::of_ids(context, skip, &ids, &selected).await
}

/// Selects the rows that match the filters. Skipping a row of the outbox ends it for all its handlers, so a filter for one handler
/// selects such rows only with `--shared`.
async fn select(context: &mut Context<'_>, args: &Skip, later: &mut LaterRows) -> Result<Selection, Failure> {
    let mut filter = filter::resolve(context, &args.filter).await?;
    if filter.waits_for.is_none() {
        filter.state = if args.live { StateFilter::Live } else { StateFilter::Replayable };
    }
    filter.narrow_backlog();
    if filter.handler.is_some() && !args.shared {
        report_shared(context, filter.clone(), args.limit).await?;
        filter.handler_events.clear();
    }

    // A skip is final, so a command line that was written for the stored error must not select more.
    let mut listed = 0;
    if !args.as_listed && args.filter.cause.is_none() && filter.errors.has_conditions() {
        listed = selection::of_filter(context, &filter, None).await?.total;
        filter.class = filter.errors.class;
        filter.error.clone_from(&filter.errors.text);
    }
    let mut counter = Counter::new(context, &filter, args.limit).await?;
    counter.action = Some(CallAction::Abandon);
    while let Some(rows) = counter.next(context).await? {
        later.add(rows.iter().map(|row| row.id));
    }
    let selected = counter.finish(context).await?;
    selected.report_calls(context, false)?;
    if listed > selected.total && !selected.has_more {
        context.console.print_error(&format!(
            "{} left out, whose stored error is another handler's or has line breaks; add --as-listed to skip them",
            count(listed - selected.total, "row")
        ));
    }
    Ok(selected)
}

async fn report_shared(
    context: &mut Context<'_>,
    mut filter: ListFilter,
    limit: Option<u32>,
) -> Result<(), Failure> {
    filter.without_deliveries = true;
    let shared = selection::of_filter(context, &filter, limit).await?;
    if shared.total > 0 {
        context.console.print_error(&format!(
            "{}{} left out: skipping them would end them for all handlers of their events; add --shared for that",
            if shared.has_more { "at least " } else { "" },
            count(shared.total, "shared row")
        ));
    }
    Ok(())
}

/// The rows that wait behind the selected dead letters, and run after the skip. They may be as unwanted, as with unreadable
/// messages.
struct LaterRows {
    /// The blocked keys that no selected row frees.
    blocked: Vec<BlockedKey>,
    freed: Vec<BlockedKey>,
    has_all_keys: bool,
    selected: usize,
}

impl LaterRows {
    async fn read(context: &Context<'_>) -> Self {
        // The skip doesn't depend on this query, and reports an unreachable database itself.
        let blocked = context.target.store.blocked_keys(ListRequest::MAX_LIMIT).await.unwrap_or_default();
        let has_all_keys = blocked.len() < ListRequest::MAX_LIMIT as usize;
        Self { blocked, freed: Vec::new(), has_all_keys, selected: 0 }
    }

    fn add(&mut self, selected: impl Iterator<Item = RowId>) {
        let ids: BTreeSet<_> = selected.collect();
        self.selected += ids.len();
        self.freed.extend(
            self.blocked.extract_if(.., |key| key.cause == BlockCause::Dead && ids.contains(&key.newest)),
        );
    }

    async fn warn(&self, context: &mut Context<'_>) {
        let is_complete = self.has_all_keys || self.freed.len() == self.selected;
        let later: u64 = self.freed.iter().map(|key| key.followers).sum();
        if let Some(first) = self.freed.iter().find(|key| key.followers > 0) {
            let filter = filter_of(context, first).await;
            context.console.print_error(&format!(
                "{}{} of the same key will run after this skip, unless you skip them too; for that, first run `skip --live {filter}`{}",
                if is_complete && self.freed.iter().all(BlockedKey::is_counted) { "" } else { "at least " },
                count(later, "later row"),
                if self.freed.len() > 1 { ", and the same for each other key" } else { "" }
            ));
        } else if !is_complete {
            context.console.print_error(
                "too many keys are blocked to count the later rows of the same key, which will run after this skip; to skip them \
                 too, first run `skip --live` with --key",
            );
        }
    }
}

/// The arguments that select the rows of a blocked key. Other handlers have their own deliveries with that key.
async fn filter_of(context: &Context<'_>, blocked: &BlockedKey) -> String {
    let row = context.target.store.show(blocked.newest, false).await.ok().map(as_listed);
    let handler = row.and_then(|row| row.handler).map(|handler| format!("--handler {} ", shell(&handler)));
    format!("{}--key {}", handler.unwrap_or_default(), shell(&blocked.key))
}
