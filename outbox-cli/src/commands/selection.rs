//! The rows that a command is about to change, and their output in a dry run or a confirmation.

use super::{Context, filter};
use crate::{
    failure::{Exit, Failure},
    json,
    table::count,
};
use chrono::TimeDelta;
use outbox_core::{
    EventName, RowId, Status, StoreErrorKind,
    operate::{ListFilter, ListedRow, Matches, OperateError},
    spi::{
        AffectedCalls, CallAction, MaskValues, ReplayOrder, RowState, delivery::queue_name, rows_by_id,
        store_rules::Rule,
    },
};
use serde_json::json;
use std::collections::BTreeMap;

/// The most matches that a command keeps in memory, and lists in a dry run. It finds a larger number a second time.
const MAX_LISTED_ROWS: usize = 1_000;

/// The number of rows that a confirmation shows if it can't list all.
const SAMPLE_ROWS: usize = 20;

#[derive(Default)]
pub(super) struct Selection {
    /// The oldest rows.
    pub(super) rows: Vec<ListedRow>,
    pub(super) total: u64,
    /// Whether more rows match than `--limit`.
    pub(super) has_more: bool,
    /// The number of rows that the filter has left out because their history has an uncertain handler.
    pub(super) uncertain: u64,
    /// The selected rows that are failed replays, which a replay sorts by their events instead of their ids.
    pub(super) order: ReplayOrder,
    /// The calls that the command repeats or abandons.
    pub(super) calls: AffectedCalls,
    /// The cursor that finds the rows again.
    again: Option<Matches>,
    /// The ids of all rows that a filter has selected.
    ids: IdSet,
    /// The values that the filter's cause covers.
    masked: MaskValues,
    /// The number of pending rows that haven't failed, by their stored event name.
    untried: BTreeMap<String, u64>,
    /// Why the command would refuse the other ids.
    refusals: BTreeMap<RowId, OperateError>,
}

/// A set of row ids, as a bitmap without its empty words. A million consecutive ids take half a megabyte.
#[derive(Default)]
struct IdSet(BTreeMap<i64, u64>);

impl IdSet {
    fn insert(&mut self, RowId(id): RowId) {
        *self.0.entry(id.div_euclid(64)).or_default() |= 1 << id.rem_euclid(64);
    }

    fn contains(&self, RowId(id): RowId) -> bool {
        self.0.get(&id.div_euclid(64)).is_some_and(|word| word & (1 << id.rem_euclid(64)) != 0)
    }
}

/// Reads the rows that match a filter into a [`Selection`].
pub(super) struct Counter<'a> {
    filter: &'a ListFilter,
    matches: Matches,
    limit: u64,
    unreadable: u64,
    /// The action whose effect on calls is examined.
    pub(super) action: Option<CallAction>,
    selection: Selection,
}

impl<'a> Counter<'a> {
    pub(super) async fn new(
        context: &Context<'_>,
        filter: &'a ListFilter,
        limit: Option<u32>,
    ) -> Result<Self, Failure> {
        // Some stores have times in milliseconds.
        let now = context.target.store.clock().await? + TimeDelta::milliseconds(1);
        let matches = Matches::new(filter).at(Some(now)).expecting(limit.unwrap_or(u32::MAX));
        let selection = Selection { again: Some(matches.clone()), ..Selection::default() };
        Ok(Self {
            filter,
            matches,
            limit: limit.map_or(u64::MAX, u64::from),
            unreadable: 0,
            action: None,
            selection,
        })
    }

    /// Selects further rows and returns them, or `None` at the end.
    pub(super) async fn next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<Option<Vec<ListedRow>>, Failure> {
        let selection = &mut self.selection;
        if selection.has_more {
            return Ok(None);
        }
        if selection.total > MAX_LISTED_ROWS as u64 {
            context.console.show_progress(&format!("counting: {}", count(selection.total, "row")), None);
        }
        let batch = self.matches.next(&*context.target.store).await;
        context.console.end_progress();
        let Some(batch) = batch? else { return Ok(None) };

        let mut rows = batch.rows;
        let capacity = usize::try_from(self.limit - selection.total).unwrap_or(usize::MAX);
        selection.has_more = rows.len() > capacity;
        rows.truncate(capacity);
        self.unreadable += batch.unreadable.len() as u64;
        selection.uncertain += batch.uncertain.len() as u64;
        selection.rows.extend(rows.iter().take(MAX_LISTED_ROWS - selection.rows.len()).cloned());
        selection.tally(&rows);
        if let Some(action) = self.action {
            selection.calls.add(&*context.target.store, action, &rows).await?;
        }
        for row in &rows {
            selection.ids.insert(row.id);
        }
        filter::add_masked_values(&mut selection.masked, self.filter, &rows);
        Ok(Some(rows))
    }

    /// Reads the remaining rows.
    pub(super) async fn count(mut self, context: &mut Context<'_>) -> Result<Selection, Failure> {
        while self.next(context).await?.is_some() {}
        Ok(self.selection)
    }

    /// Reads the remaining rows, and prints what the filter has covered and left out.
    pub(super) async fn finish(mut self, context: &mut Context<'_>) -> Result<Selection, Failure> {
        while self.next(context).await?.is_some() {}
        filter::explain(context, self.filter, &self.selection.masked, self.selection.total == 0);
        if self.unreadable > 0 {
            context.console.print_error(&format!(
                "{} left out, which this version can't read; `outbox list` names them",
                count(self.unreadable, "row")
            ));
        }
        Ok(self.selection)
    }
}

/// Selects the rows that match a filter, up to `limit`, and prints no hints.
pub(super) async fn of_filter(
    context: &mut Context<'_>,
    filter: &ListFilter,
    limit: Option<u32>,
) -> Result<Selection, Failure> {
    Counter::new(context, filter, limit).await?.count(context).await
}

/// Selects the rows with these ids whose state allows the action.
pub(super) async fn of_ids(context: &Context<'_>, ids: &[RowId], allows: Rule) -> Result<Selection, Failure> {
    let store = &*context.target.store;
    let now = store.clock().await?;
    let found: BTreeMap<_, _> = rows_by_id(store, ids).await?.into_iter().map(|row| (row.id, row)).collect();
    let mut selection = Selection::default();
    let mut rows = Vec::new();
    for &id in ids {
        let row = match found.get(&id) {
            Some(row) => Ok(row.clone()),
            // The error says whether the row is missing or unreadable.
            None => store.show(id, false).await.map(|details| details.row),
        };
        let allowed = row.and_then(|row| match RowState::of(&row, now) {
            Some(state) => allows(state).map(|()| row).map_err(|problem| OperateError::State {
                id,
                status: state.status,
                problem,
            }),
            None => Ok(row),
        });
        match allowed {
            Ok(row) => rows.push(row),
            Err(OperateError::Store(error)) if error.kind() != StoreErrorKind::UnreadableRow => {
                return Err(error.into());
            }
            Err(refusal) => drop(selection.refusals.insert(id, refusal)),
        }
    }
    selection.tally(&rows);
    Ok(Selection { rows, ..selection })
}

impl Selection {
    fn tally(&mut self, rows: &[ListedRow]) {
        self.total += rows.len() as u64;
        let is_untried =
            |row: &&ListedRow| row.known_status() == Some(Status::Pending) && row.last_error.is_none();
        for row in rows.iter().filter(is_untried) {
            let stored =
                row.handler.as_ref().map_or_else(|| row.event_name(), |id| queue_name(id, &row.event_name()));
            *self.untried.entry(stored).or_default() += 1;
        }
    }

    /// Prints the calls that the command repeats or abandons. Fails if it would call again, unless it `may_call_again`.
    pub(super) fn report_calls(
        &self,
        context: &mut Context<'_>,
        may_call_again: bool,
    ) -> Result<(), Failure> {
        self.calls.lines().iter().for_each(|line| context.console.print_error(line));
        let refusal = "nothing was changed, because an effect could repeat; check each row that calls again, then add --call-again";
        (may_call_again || !self.calls.calls_again()).ok_or_else(|| Failure::refused(refusal))
    }

    /// Returns why the check has refused a row. That stands even if the row has changed since, because its calls weren't listed.
    pub(super) fn refusal(&self, id: RowId) -> Option<OperateError> {
        match *self.refusals.get(&id)? {
            OperateError::State { status, problem, .. } => Some(OperateError::State { id, status, problem }),
            OperateError::NotFound(_) => Some(OperateError::NotFound(id)),
            // A store can repair a row that this version can't read.
            _ => None,
        }
    }

    fn refusal_lines(&self) -> Vec<String> {
        self.refusals.values().map(ToString::to_string).collect()
    }

    fn is_listed(&self) -> bool {
        self.rows.len() as u64 == self.total
    }

    /// Whether the filter has selected this row.
    pub(super) fn has(&self, id: RowId) -> bool {
        self.ids.contains(id)
    }

    /// Returns a cursor over the rows that match now, unless [`rows`](Self::rows) has all selected ones.
    pub(super) fn second_pass(&self) -> Option<Matches> {
        self.again.clone().filter(|_| !self.is_listed())
    }

    /// Returns the table of a confirmation.
    pub(super) fn table(&self) -> String {
        self.table_of(if self.is_listed() { &self.rows } else { &self.rows[..SAMPLE_ROWS] })
    }

    fn table_of(&self, rows: &[ListedRow]) -> String {
        let table = filter::table(rows).text();
        match self.total - rows.len() as u64 {
            0 => table,
            others => format!("{table}\nand {}", count(others, "later row")),
        }
    }

    /// Prints the result of a dry run, such as "3 rows would be skipped".
    pub(super) fn print(self, context: &mut Context<'_>, noun: &str, action: &str) -> Result<Exit, Failure> {
        let text = || {
            let more = if self.has_more { "; more match than --limit" } else { "" };
            let total = format!("{} would be {action}{more}", count(self.total, noun));
            if self.rows.is_empty() { total } else { format!("{}\n{total}", self.table_of(&self.rows)) }
        };
        context.print(text, || self.json());
        if self.refusals.is_empty() {
            Ok(Exit::Success)
        } else {
            Err(Failure::refused(self.refusal_lines().join("\n")))
        }
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let truncated = self.has_more || !self.is_listed();
        json!({ "dry_run": true, "rows": json::rows(&self.rows), "count": self.total, "truncated": truncated, "calls": self.calls.lines() })
    }

    /// Shows the rows and asks for confirmation. Fails if there are none.
    pub(super) async fn confirm(&self, context: &mut Context<'_>, action: &str) -> Result<(), Failure> {
        if self.rows.is_empty() {
            return Err(Failure::refused(self.refusal_lines().join("\n")));
        }
        let these = if self.is_listed() { "These rows".to_owned() } else { count(self.total, "row") };
        let mut lines = vec![format!("{these} in {} will be {action}:", context.target.url), self.table()];
        lines.extend(self.refusal_lines());

        let control = context.target.store.control().await?;
        let is_handled =
            |name: &str| name.parse::<EventName>().is_ok_and(|event| control.is_read(&event) == Some(true));
        let healthy: u64 =
            self.untried.iter().filter(|(name, _)| is_handled(name)).map(|(_, rows)| rows).sum();
        if healthy > 0 {
            lines.push(format!(
                "warning: running relays will deliver {healthy} of these rows if you leave them alone"
            ));
        }
        context.console.confirm(&lines.join("\n"))
    }
}

pub(super) fn row_ids(ids: &[i64]) -> Vec<RowId> {
    ids.iter().copied().map(RowId).collect()
}
