//! Commands that take row ids: `outbox process-again`, `outbox skip`, `outbox retry-now` and `outbox release`.

use super::{
    Context, filter, operator_name,
    selection::{self, Selection},
    uncertain,
};
use crate::{
    args::{ProcessAgain, Release, RetryNow, Skip},
    failure::{Exit, Failure},
    table::count,
};
use outbox_core::{
    EventName, RowId, Status,
    operate::{
        BlockCause, BlockedKey, ListFilter, ListRequest, ListedRow, OperateError, RowDetails, StateFilter,
    },
    spi::{RowState, as_listed, delivery::queue_name, shell},
};
use serde_json::json;

/// The result of an operator's action on one row, with the id of the new row if the action created one.
pub(super) struct RowResult {
    pub(super) id: RowId,
    pub(super) result: Result<Option<RowId>, OperateError>,
}

/// Runs `act` on each row in turn, and stops at the first database error. The remaining rows would fail too, each after
/// a timeout.
pub(super) async fn for_each_row<F>(ids: &[i64], mut act: impl FnMut(RowId) -> F) -> Vec<RowResult>
where
    F: Future<Output = Result<Option<RowId>, OperateError>>,
{
    let mut results = Vec::new();
    for id in ids.iter().copied().map(RowId) {
        let result = act(id).await;
        let has_failed = matches!(result, Err(OperateError::Store(_)));
        results.push(RowResult { id, result });
        if has_failed {
            break;
        }
    }
    results
}

/// Prints all results. Returns the database's error, or exit code 1 if any row was refused.
pub(super) async fn report(
    context: &mut Context<'_>,
    done: &str,
    results: Vec<RowResult>,
) -> Result<Exit, Failure> {
    let mut lines = Vec::new();
    let mut entries = Vec::new();
    for RowResult { id, result } in &results {
        let row = id.to_string();
        let (line, entry) = match result {
            Ok(Some(new)) => {
                (format!("{done} as {new}"), json!({ "id": row, "done": true, "new_row": new.to_string() }))
            }
            Ok(None) => (done.to_owned(), json!({ "id": row, "done": true })),
            Err(error) => {
                let kind = if matches!(error, OperateError::Store(_)) { "failed" } else { "refused" };
                let text = explain(context, *id, error).await;
                (format!("{kind}: {text}"), json!({ "id": row, "done": false, "error": text }))
            }
        };
        lines.push(format!("{id}: {line}"));
        entries.push(entry);
    }
    if lines.is_empty() {
        lines.push("no rows".to_owned());
    }
    context.print(|| lines.join("\n"), || json!({ "results": entries }));
    let errors: Vec<_> = results.into_iter().filter_map(|row| row.result.err()).collect();
    let exit = if errors.is_empty() { Exit::Success } else { Exit::Refused };
    let database_error = errors.into_iter().find(|error| matches!(error, OperateError::Store(_)));
    database_error.map_or(Ok(exit), |error| Err(error.into()))
}

/// The text of an error. If the row is a dead letter with a replay, it names the replay.
async fn explain(context: &Context<'_>, id: RowId, error: &OperateError) -> String {
    if matches!(error, OperateError::State { status: Status::Dead, .. })
        && let Ok(RowDetails { row, .. }) = context.target.store.show(id, false).await
        && let (Some(replay), None) = (row.replayed_as, row.resolved_at)
    {
        return format!("outbox row {id} was already replayed as {replay}; check that row instead");
    }
    error.to_string()
}

pub(super) async fn process_again(context: &mut Context<'_>, args: &ProcessAgain) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    OperateError::check_texts(&by, reason)?;
    uncertain::warn_of_new_events(context, &args.ids).await;
    if !args.yes {
        confirm(context, &args.ids, &[], "processed again by all handlers, which can repeat their effects")
            .await?;
    }
    let store = &context.target.store;
    let by = &*by;
    let results =
        for_each_row(&args.ids, |id| async move { store.process_again(id, by, reason).await.map(Some) })
            .await;
    report(context, "processed again", results).await
}

/// Checks that `outbox skip` has ids or a filter, so that nobody skips everything by accident.
pub(super) fn check_skip(args: &Skip) -> Result<(), Failure> {
    if !filter::is_given(&args.filter)? && args.ids.is_empty() {
        return Err(Failure::usage("nothing to skip; pass the ids of rows, or filters such as --handler"));
    }
    Ok(())
}

pub(super) async fn skip(context: &mut Context<'_>, args: &Skip) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    OperateError::check_texts(&by, reason)?;
    let selected = match (&args.ids[..], args.dry_run) {
        ([], _) => Some(to_skip(context, args).await?),
        (ids, true) => Some(selection::of_ids(context, ids, RowState::skip).await?),
        (_, false) => None,
    };
    let ids = selected
        .as_ref()
        .map_or_else(|| args.ids.clone(), |selected| selected.rows.iter().map(|row| row.id.0).collect());
    warn_of_later_rows(context, &ids).await;
    let (ids, listed) = match selected {
        Some(selected) if args.dry_run => return selected.print(context, "be skipped"),
        Some(selected) => (selected.ids(context), selected.rows),
        None => (args.ids.clone(), Vec::new()),
    };
    if !args.yes && !ids.is_empty() {
        confirm(context, &ids, &listed, "resolved without being delivered").await?;
    }
    let store = &context.target.store;
    let by = &*by;
    let results =
        for_each_row(&ids, |id| async move { store.skip(id, by, reason).await.map(|()| None) }).await;
    report(context, "skipped", results).await
}

/// Warns of the rows that wait behind these dead letters, because the skip lets them run. They may be as unwanted, as with
/// unreadable messages.
async fn warn_of_later_rows(context: &mut Context<'_>, ids: &[i64]) {
    // The skip doesn't depend on this query, and reports an unreachable database itself.
    let keys = context.target.store.blocked_keys(ListRequest::MAX_LIMIT).await.unwrap_or_default();
    let is_freed = |key: &&BlockedKey| key.cause == BlockCause::Dead && ids.contains(&key.newest.0);
    let freed: Vec<_> = keys.iter().filter(is_freed).collect();
    let is_complete = keys.len() < ListRequest::MAX_LIMIT as usize || freed.len() == ids.len();
    let later: u64 = freed.iter().map(|key| key.followers).sum();
    if let Some(first) = freed.iter().find(|key| key.followers > 0) {
        let filter = filter_of(context, first).await;
        context.console.print_error(&format!(
            "{}{} of the same key will run after this skip, unless you skip them too; for that, first run `skip --live {filter}`{}",
            if is_complete && freed.iter().all(|key| key.is_counted()) { "" } else { "at least " },
            count(later, "later row"),
            if freed.len() > 1 { ", and the same for each other key" } else { "" }
        ));
    } else if !is_complete {
        context.console.print_error(
            "too many keys are blocked to count the later rows of the same key, which will run after this skip; to skip them \
             too, first run `skip --live` with --key",
        );
    }
}

/// The arguments that select the rows of a blocked key. Other handlers have their own deliveries with that key.
async fn filter_of(context: &Context<'_>, blocked: &BlockedKey) -> String {
    let row = context.target.store.show(blocked.newest, false).await.ok().map(as_listed);
    let handler = row.and_then(|row| row.handler).map(|handler| format!("--handler {} ", shell(&handler)));
    format!("{}--key {}", handler.unwrap_or_default(), shell(&blocked.key))
}

/// The oldest rows that match the filters of `outbox skip`. Skipping a row of the outbox ends it for all its handlers, so
/// a filter for one handler selects such rows only with `--shared`.
async fn to_skip(context: &mut Context<'_>, args: &Skip) -> Result<Selection, Failure> {
    let mut filter = filter::resolve(context, &args.filter).await?;
    if filter.waits_for.is_none() {
        filter.state = if args.live { StateFilter::Live } else { StateFilter::Replayable };
    }
    filter.narrow_backlog();
    if filter.handler.is_some() && !args.shared {
        let mut shared = filter.clone();
        shared.without_deliveries = true;
        let shared = selection::of_filter(context, &shared).await?;
        if !shared.rows.is_empty() {
            context.console.print_error(&format!(
                "{}{} left out: skipping them would end them for all handlers of their events; add --shared for that",
                if shared.has_more { "at least " } else { "" },
                count(shared.rows.len() as u64, "shared row")
            ));
        }
        filter.handler_events.clear();
    }
    let selected = selection::of_filter(context, &filter).await?;
    filter::explain_result(context, &filter, &selected.rows);
    if !selected.rows.is_empty()
        && !args.as_listed
        && args.filter.cause.is_none()
        && filter.errors.has_conditions()
    {
        return by_stored_error(context, filter, &selected).await;
    }
    Ok(selected)
}

/// Narrows a selection to the rows whose stored error matches too, and reports the others. A skip is final, so a command
/// line that was written for the stored error must not select more.
async fn by_stored_error(
    context: &mut Context<'_>,
    mut filter: ListFilter,
    listed: &Selection,
) -> Result<Selection, Failure> {
    filter.class = filter.errors.class;
    filter.error.clone_from(&filter.errors.text);
    let selected = selection::of_filter(context, &filter).await?;
    let left_out = listed.rows.iter().filter(|row| selected.rows.iter().all(|own| own.id != row.id)).count();
    if left_out > 0 {
        context.console.print_error(&format!(
            "{}{} left out, whose stored error is another handler's or has line breaks; add --as-listed to skip them",
            if listed.has_more { "at least " } else { "" },
            count(left_out as u64, "row")
        ));
    }
    Ok(selected)
}

pub(super) async fn retry_now(context: &mut Context<'_>, args: &RetryNow) -> Result<Exit, Failure> {
    const ACTION: &str = "be retried now";
    let mut ids = args.ids.clone();
    if ids.is_empty() {
        let mut filter = filter::resolve(context, &args.filter).await?;
        // Scheduled events are pending too, but a filter must not deliver them early.
        filter.state = StateFilter::Retrying;
        filter.narrow_backlog();
        let selected = selection::of_filter(context, &filter).await?;
        filter::explain_result(context, &filter, &selected.rows);
        if args.dry_run {
            return selected.print(context, ACTION);
        }
        ids = selected.ids(context);
        if !args.yes && !ids.is_empty() {
            confirm(context, &ids, &selected.rows, "retried now").await?;
        }
    } else if args.dry_run {
        return selection::of_ids(context, &ids, RowState::retry_now).await?.print(context, ACTION);
    }
    let store = &context.target.store;
    let results = for_each_row(&ids, |id| async move { store.retry_now(id).await.map(|()| None) }).await;
    report(context, "due now", results).await
}

pub(super) async fn release(context: &mut Context<'_>, args: &Release) -> Result<Exit, Failure> {
    if !args.yes {
        confirm(context, &args.ids, &[], "released if their lease has expired").await?;
    }
    let store = &context.target.store;
    let results = for_each_row(&args.ids, |id| async move { store.release(id).await.map(|()| None) }).await;
    report(context, "released", results).await
}

/// Shows the rows and asks for confirmation. Fails if none of them exists. `listed` has the rows if a filter chose them.
async fn confirm(
    context: &mut Context<'_>,
    ids: &[i64],
    listed: &[ListedRow],
    action: &str,
) -> Result<(), Failure> {
    let mut rows = listed.to_vec();
    let mut missing = Vec::new();
    for id in ids.iter().skip(listed.len()).copied().map(RowId) {
        match context.target.store.show(id, false).await {
            Ok(details) => rows.push(as_listed(details)),
            Err(OperateError::Store(error)) => return Err(error.into()),
            Err(error) => missing.push(error.to_string()),
        }
    }
    if rows.is_empty() {
        return Err(Failure::refused(missing.join("\n")));
    }
    let mut lines =
        vec![format!("These rows in {} will be {action}:", context.target.url), filter::table(&rows).text()];
    lines.extend(missing);
    let healthy = healthy(context, &rows).await?;
    if healthy > 0 {
        lines.push(format!(
            "warning: running relays will deliver {healthy} of these rows if you leave them alone"
        ));
    }
    context.console.confirm(&lines.join("\n"))
}

/// Counts the rows that need no operator: they haven't failed, and a running relay handles their event.
async fn healthy(context: &Context<'_>, rows: &[ListedRow]) -> Result<usize, Failure> {
    let control = context.target.store.control(None).await?;
    let is_handled = |row: &ListedRow| {
        let stored =
            row.handler.as_ref().map_or_else(|| row.event_name(), |id| queue_name(id, &row.event_name()));
        stored.parse::<EventName>().is_ok_and(|event| control.is_read(&event) == Some(true))
    };
    let waits = |row: &ListedRow| row.known_status() == Some(Status::Pending) && row.last_error.is_none();
    Ok(rows.iter().filter(|row| waits(row) && is_handled(row)).count())
}
