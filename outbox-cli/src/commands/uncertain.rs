//! Warnings of commands that call a handler again although its last call may have had its effect.

use super::{Context, selection};
use crate::{failure::Failure, table::count};
use outbox_core::{
    operate::{ListFilter, ListedRow},
    spi::RowState,
};
use std::collections::BTreeMap;

/// Names each uncertain handler that `action`, such as "the replay", calls again for these rows.
pub(super) fn warn_of_repeats(context: &mut Context<'_>, action: &str, rows: &[ListedRow]) {
    let mut repeated = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        for handler in &row.uncertain_handlers {
            repeated.entry(handler).or_default().push(row.id.to_string());
        }
    }
    for (handler, ids) in repeated {
        context.console.print_error(&format!(
            "warning: {action} calls {handler} again for {} ({}), whose effect may have happened already",
            count(ids.len() as u64, "uncertain row"),
            ids.join(", ")
        ));
    }
}

/// Names each uncertain handler of the events that `process-again` accepts.
pub(super) async fn warn_of_new_events(context: &mut Context<'_>, ids: &[i64]) {
    match with_deliveries(context, ids).await {
        Ok(rows) => warn_of_repeats(context, "the new event", &rows),
        Err(_) => warn_of_unread_history(context),
    }
}

/// Returns the rows of these events and their deliveries, which hold the results of independent handlers.
async fn with_deliveries(context: &Context<'_>, ids: &[i64]) -> Result<Vec<ListedRow>, Failure> {
    let events = selection::of_ids(context, ids, RowState::process_again).await?.rows;
    let mut rows = Vec::new();
    for event in events.into_iter().filter(|row| !row.id.is_delivery()) {
        let mut filter = ListFilter::default();
        filter.message_id = Some(event.message_id);
        let of_message = selection::of_filter(context, &filter).await?.rows;
        rows.push(event);
        rows.extend(of_message.into_iter().filter(|row| row.id.is_delivery()));
    }
    Ok(rows)
}

/// This isn't an error, because the commands need fewer privileges than reading the history does.
pub(super) fn warn_of_unread_history(context: &mut Context<'_>) {
    context.console.print_error("warning: can't read whether a call of these rows is uncertain");
}
