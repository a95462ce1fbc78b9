//! Prints the result of an action for each row, while the action goes on.

use super::Context;
use crate::failure::{Exit, Failure};
use outbox_core::{RowId, Status, operate::OperateError, spi::rows_by_id};
use serde_json::json;
use std::collections::BTreeMap;

/// The result of an operator's action on one row, with the id of the new row if the action created one.
pub(super) struct RowResult {
    pub(super) id: RowId,
    pub(super) result: Result<Option<RowId>, OperateError>,
}

/// The output of an action so far.
pub(super) struct RowReport {
    /// What happens to a row, such as "skipped".
    verb: &'static str,
    pub(super) done: u64,
    pub(super) refused: u64,
    failed: u64,
    /// The last error of the database.
    pub(super) failure: Option<Failure>,
}

impl RowReport {
    pub(super) fn new(verb: &'static str) -> Self {
        Self { verb, done: 0, refused: 0, failed: 0, failure: None }
    }

    pub(super) fn rows(&self) -> u64 {
        self.done + self.refused + self.failed
    }

    pub(super) async fn add(&mut self, context: &mut Context<'_>, results: Vec<RowResult>) {
        let replays = open_replays(context, &results).await;
        let mut output = Vec::new();
        for RowResult { id, result } in results {
            let separator = if self.rows() == 0 { r#"{"results":["# } else { "," };
            let (verb, row) = (self.verb, id.to_string());
            match result {
                Ok(_) => self.done += 1,
                Err(OperateError::Store(_)) => self.failed += 1,
                Err(_) => self.refused += 1,
            }
            let (line, entry) = match result {
                Ok(Some(new)) => (
                    format!("{verb} as {new}"),
                    json!({ "id": row, "done": true, "new_row": new.to_string() }),
                ),
                Ok(None) => (verb.to_owned(), json!({ "id": row, "done": true })),
                Err(error) => {
                    let replayed = |replay| {
                        format!("outbox row {id} was already replayed as {replay}; check that row instead")
                    };
                    let text = replays.get(&id).map_or_else(|| error.to_string(), replayed);
                    let mut kind = "refused";
                    if let OperateError::Store(error) = error {
                        kind = "failed";
                        self.failure = Some(error.into());
                    }
                    (format!("{kind}: {text}"), json!({ "id": row, "done": false, "error": text }))
                }
            };
            output.push(if context.json { format!("{separator}{entry}") } else { format!("{id}: {line}\n") });
        }
        context.console.print_part(&output.concat());
    }

    /// Ends the output. Returns the database's error, or exit code 1 if any row was refused.
    pub(super) fn finish(self, context: &mut Context<'_>) -> Result<Exit, Failure> {
        if self.rows() == 0 {
            context.print(|| "no rows".to_owned(), || json!({ "results": [] }));
        } else if context.json {
            context.console.print("]}");
        }
        self.failure.map_or(Ok(if self.refused == 0 { Exit::Success } else { Exit::Refused }), Err)
    }
}

/// Returns the replay of each dead letter that was refused because it has one.
async fn open_replays(context: &Context<'_>, results: &[RowResult]) -> BTreeMap<RowId, RowId> {
    let is_dead =
        |row: &&RowResult| matches!(row.result, Err(OperateError::State { status: Status::Dead, .. }));
    let ids: Vec<_> = results.iter().filter(is_dead).map(|row| row.id).collect();
    // The refusal is understandable without it.
    let rows = rows_by_id(&*context.target.store, &ids).await.unwrap_or_default();
    let unresolved = rows.into_iter().filter(|row| row.resolved_at.is_none());
    unresolved.filter_map(|row| Some((row.id, row.replayed_as?))).collect()
}
