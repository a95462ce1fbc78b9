//! The rows that a command is about to change, and their output in a dry run.

use super::{Context, filter};
use crate::{
    failure::{Exit, Failure},
    json,
    table::count,
};
use outbox_core::{
    RowId,
    operate::{ListFilter, ListRequest, ListedRow, OperateError},
    spi::{Refusal, RowState, as_listed, search},
};
use serde_json::json;

#[derive(Default)]
pub(super) struct Selection {
    pub(super) rows: Vec<ListedRow>,
    /// Whether more rows may match the filter.
    pub(super) has_more: bool,
    /// Why the command would refuse the other ids.
    refusals: Vec<String>,
}

/// Selects the oldest rows that match a filter.
pub(super) async fn of_filter(context: &Context<'_>, filter: &ListFilter) -> Result<Selection, Failure> {
    let request = ListRequest { limit: ListRequest::MAX_LIMIT, ..ListRequest::new(filter) };
    let page = search(&*context.target.store, &request).await?;
    Ok(Selection { rows: page.rows, has_more: page.next.is_some(), refusals: Vec::new() })
}

/// Selects the rows with these ids whose state allows the action.
pub(super) async fn of_ids(
    context: &Context<'_>,
    ids: &[i64],
    allows: fn(RowState) -> Result<(), Refusal>,
) -> Result<Selection, Failure> {
    let store = &context.target.store;
    let now = store.clock().await?;
    let mut selection = Selection::default();
    for id in ids.iter().copied().map(RowId) {
        let allowed = store.show(id, false).await.and_then(|details| match RowState::of(&details.row, now) {
            Some(state) => allows(state)
                .map(|()| as_listed(details))
                .map_err(|problem| OperateError::State { id, status: state.status, problem }),
            None => Ok(as_listed(details)),
        });
        match allowed {
            Ok(row) => selection.rows.push(row),
            Err(OperateError::Store(error)) => return Err(error.into()),
            Err(refusal) => selection.refusals.push(refusal.to_string()),
        }
    }
    Ok(selection)
}

impl Selection {
    /// Returns the ids of the rows, and warns if more rows may match.
    pub(super) fn ids(&self, context: &mut Context<'_>) -> Vec<i64> {
        if self.has_more {
            context.console.print_error("more rows may match; repeat the command for them");
        }
        self.rows.iter().map(|row| row.id.0).collect()
    }

    /// Prints the result of a dry run. `action` completes "3 rows would".
    pub(super) fn print(self, context: &mut Context<'_>, action: &str) -> Result<Exit, Failure> {
        let Self { rows, has_more, refusals } = self;
        let text = || {
            let more = if has_more { "; more may match" } else { "" };
            let total = format!("{} would {action}{more}", count(rows.len() as u64, "row"));
            if rows.is_empty() { total } else { format!("{}\n{total}", filter::table(&rows).text()) }
        };
        context.print(text, || json!({ "dry_run": true, "rows": json::rows(&rows), "truncated": has_more }));
        if refusals.is_empty() { Ok(Exit::Success) } else { Err(Failure::refused(refusals.join("\n"))) }
    }
}
