//! Warnings of commands that call a handler again although its last call may have had its effect.

use super::{Context, selection};
use crate::{failure::Failure, table::count};
use outbox_core::{
    RowId,
    operate::{Effect, ListFilter, ListedRow, Repeat},
    spi::{Consent, RowState},
};
use std::collections::BTreeMap;

/// The most rows whose ids a warning has.
const MAX_NAMED_ROWS: u64 = 100;

/// What an action does with the calls that mustn't repeat.
#[derive(Default)]
pub(super) struct CallNotes {
    /// The rows whose uncertain call is repeated, by handler.
    repeated: BTreeMap<String, NamedRows>,
    /// The rows of each other [`note`].
    others: BTreeMap<String, NamedRows>,
    is_incomplete: bool,
}

#[derive(Default)]
struct NamedRows {
    count: u64,
    ids: Vec<String>,
}

impl NamedRows {
    fn add(&mut self, id: RowId) {
        self.count += 1;
        if self.count <= MAX_NAMED_ROWS {
            self.ids.push(id.to_string());
        }
    }

    fn text(&self, noun: &str) -> String {
        let more = if self.count > MAX_NAMED_ROWS { ", and more" } else { "" };
        format!("{} ({}{more})", count(self.count, noun), self.ids.join(", "))
    }
}

impl CallNotes {
    /// Adds what the replay of these rows does with their calls.
    pub(super) async fn add_replayed(&mut self, context: &Context<'_>, rows: &[ListedRow], repeat: Repeat) {
        let has_calls = |row: &&ListedRow| repeat == Repeat::AllCalls || !row.uncertain_handlers.is_empty();
        let rows: Vec<_> = rows.iter().filter(has_calls).cloned().collect();
        let Ok(effects) = context.target.store.effects_of(&rows).await else {
            self.is_incomplete = true;
            return;
        };
        for (mut row, effects) in rows.into_iter().zip(effects) {
            let progress = row.progress();
            let all = Consent {
                repeat: Repeat::AllCalls,
                event_type: &row.event_type,
                class: None,
                progress: &progress,
            };
            for effect in effects.iter().filter(|effect| all.covers(effect)) {
                let Some(note) = note(effect, repeat) else { continue };
                row.uncertain_handlers.retain(|uncertain| *uncertain != effect.handler);
                self.others.entry(note).or_default().add(row.id);
            }
            self.add_repeated(&row);
        }
    }

    fn add_repeated(&mut self, row: &ListedRow) {
        for handler in &row.uncertain_handlers {
            self.repeated.entry(handler.clone()).or_default().add(row.id);
        }
    }

    /// Prints the notes on `action`, such as "the replay".
    pub(super) fn print(self, context: &mut Context<'_>, action: &str) {
        for (handler, rows) in self.repeated {
            context.console.print_error(&format!(
                "warning: {action} calls {handler} again for {}, whose effect may have happened already",
                rows.text("uncertain row")
            ));
        }
        for (note, rows) in self.others {
            context.console.print_error(&format!("{note}: {}", rows.text("row")));
        }
        if self.is_incomplete {
            warn_of_unread_history(context);
        }
    }
}

/// Describes what a replay does with an unfinished call, or returns `None` if it repeats a call that is uncertain.
fn note(effect: &Effect, repeat: Repeat) -> Option<String> {
    let handler = &effect.handler;
    Some(match (repeat, effect.has_result()) {
        (Repeat::AllCalls, true) => {
            format!(
                "warning: the replay deletes the result of {handler}, and repeats an effect that has happened"
            )
        }
        (Repeat::AllCalls, false) => {
            format!(
                "warning: the replay calls {handler} again without asking, although its effect may have happened"
            )
        }
        (_, true) => format!("the call of {handler} has a result, so only --repeat-calls repeats it"),
        _ if effect.settles_at().is_some() => format!("{handler} asks its provider before it calls again"),
        _ => return None,
    })
}

/// Names each uncertain handler of the events that `process-again` accepts.
pub(super) async fn warn_of_new_events(context: &mut Context<'_>, ids: &[RowId]) {
    match with_deliveries(context, ids).await {
        Ok(rows) => {
            let mut notes = CallNotes::default();
            for row in &rows {
                notes.add_repeated(row);
            }
            notes.print(context, "the new event");
        }
        Err(_) => warn_of_unread_history(context),
    }
}

/// Returns the rows of these events and their deliveries, which hold the results of independent handlers.
async fn with_deliveries(context: &mut Context<'_>, ids: &[RowId]) -> Result<Vec<ListedRow>, Failure> {
    let events = selection::of_ids(context, ids, RowState::process_again).await?.rows;
    let mut rows = Vec::new();
    for event in events.into_iter().filter(|row| !row.id.is_delivery()) {
        let mut filter = ListFilter::default();
        filter.message_id = Some(event.message_id);
        let of_message = selection::of_filter(context, &filter, None).await?.rows;
        rows.push(event);
        rows.extend(of_message.into_iter().filter(|row| row.id.is_delivery()));
    }
    Ok(rows)
}

/// This isn't an error, because the commands need fewer privileges than reading the history does.
pub(super) fn warn_of_unread_history(context: &mut Context<'_>) {
    context.console.print_error("warning: can't read whether a call of these rows is uncertain");
}
