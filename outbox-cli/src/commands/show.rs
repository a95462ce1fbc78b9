//! `outbox show`.

use super::{Context, filter};
use crate::{
    args::Show,
    failure::{Exit, Failure},
    json,
    table::{Table, cell, optional, optional_time, time},
};
use outbox_core::{
    MessageId, RowId, Status,
    operate::{
        Effect, HandlerHistory, ListFilter, ListPage, ListRequest, ListedAttempt, ListedRow, RowDetails,
    },
    spi::as_listed,
};

pub(super) async fn run(context: &mut Context<'_>, args: &Show) -> Result<Exit, Failure> {
    let id = match (args.id, args.message) {
        (Some(id), _) => RowId(id),
        (None, message) => find(context, message.unwrap_or_default()).await?,
    };
    let mut details = context.target.store.show(id, args.payload).await?;
    details.row.uncertain_handlers = as_listed(details.clone()).uncertain_handlers;
    let mut deliveries = Vec::new();
    if !id.is_delivery() {
        deliveries = rows_of(context, details.row.message_id).await?.rows;
        deliveries.retain(|row| row.id.is_delivery() && row.resolved_at.is_none());
    }
    let handlers = HandlerHistory::read(&*context.target.store, &details).await?;
    context
        .print(|| text(&details, &handlers, &deliveries), || json::details(&details, &handlers, &deliveries));
    Ok(Exit::Success)
}

/// Lists the rows of a message in the outbox, and then its deliveries.
async fn rows_of(context: &Context<'_>, message: MessageId) -> Result<ListPage, Failure> {
    let mut filter = ListFilter::default();
    filter.message_id = Some(message);
    let request = ListRequest { limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter) };
    Ok(context.target.store.list(&request).await?)
}

/// Finds the newest outbox row of a message, or a delivery of the message if the outbox has no such row.
async fn find(context: &Context<'_>, message: uuid::Uuid) -> Result<RowId, Failure> {
    let page = rows_of(context, message.into()).await?;
    let ids = page.rows.iter().map(|row| row.id).chain(page.unreadable.iter().map(|row| row.id));
    ids.max_by_key(|id| (!id.is_delivery(), id.0.unsigned_abs())).ok_or_else(|| {
        Failure::refused(format!("no outbox row found for message {message}; it may have been purged"))
    })
}

fn text(details: &RowDetails, handlers: &[HandlerHistory], deliveries: &[ListedRow]) -> String {
    let mut lines = vec![row(&details.row)];
    lines.extend(details.receivers.iter().map(|ids| format!("receivers    {}", cell(&ids.to_string()))));
    if details.replay_chain.len() > 1 {
        let chain: Vec<_> = details.replay_chain.iter().map(ToString::to_string).collect();
        lines.push(format!("replays      {}", chain.join(" -> ")));
    }
    if !handlers.is_empty() {
        lines.extend([String::new(), outcomes(handlers).text()]);
    }
    if !details.effects.is_empty() {
        lines.extend([String::new(), effects(&details.effects).text()]);
    }
    let mut attempts: Vec<_> = details.attempts.iter().collect();
    let of_other_rows = handlers.iter().flat_map(|handler| &handler.failures);
    attempts.extend(of_other_rows.filter(|failure| !details.attempts.contains(failure)));
    attempts.sort_by_key(|attempt| attempt.first_failed_at);
    if !attempts.is_empty() {
        lines.extend([String::new(), failures(&attempts).text()]);
    }
    if details.attempts.len() >= RowDetails::MAX_ATTEMPTS as usize {
        lines.push(format!("These are the row's last {} distinct failures.", RowDetails::MAX_ATTEMPTS));
    }
    if !deliveries.is_empty() {
        let title = "It was handed over to these handlers, which haven't finished it:";
        lines.extend([String::new(), title.to_owned(), filter::table(deliveries).text()]);
    }
    lines.join("\n")
}

fn outcomes(handlers: &[HandlerHistory]) -> Table {
    let mut table = Table::new(&["HANDLER", "STATE", "FAILURES", "ROW", "DETAILS (UTC)"]);
    for history in handlers {
        let at = history.at.map_or_default(|at| format!(" {}", time(at)));
        table.add(vec![
            cell(&history.handler),
            history.outcome.as_str().to_owned(),
            history.failure_count().to_string(),
            history.row.to_string(),
            format!("{}{at}", history.remark),
        ]);
    }
    table
}

fn effects(effects: &[Effect]) -> Table {
    let mut table = Table::new(&["HANDLER", "EFFECT", "CALLED (UTC)", "RESULT"]);
    for effect in effects {
        let result = match (effect.settles_at(), effect.receipt.as_deref()) {
            (Some(until), _) => format!("none yet; no other call until {}", time(until)),
            (None, Some("")) if effect.is_step() => "hidden; add --payload".to_owned(),
            (None, receipt) => optional(receipt),
        };
        table.add(vec![cell(&effect.handler), effect.label().to_owned(), time(effect.started_at), result]);
    }
    table
}

fn failures(attempts: &[&ListedAttempt]) -> Table {
    let mut table =
        Table::new(&["ATTEMPT", "TIMES", "FIRST (UTC)", "LAST (UTC)", "CLASS", "HANDLER", "RELAY", "ERROR"]);
    for attempt in attempts {
        table.add(vec![
            attempt.attempt.to_string(),
            attempt.times.to_string(),
            time(attempt.first_failed_at),
            time(attempt.failed_at),
            cell(&attempt.class),
            optional(attempt.handler.as_deref()),
            cell(&attempt.relay),
            cell(&attempt.error),
        ]);
    }
    table
}

fn row(row: &ListedRow) -> String {
    let aggregate = row.aggregate_type.as_deref().map(|kind| {
        let version = row.aggregate_version.map_or_default(|version| format!(" version {version}"));
        format!("{kind}/{}{version}", row.aggregate_id.as_deref().unwrap_or_default())
    });
    let error = row.error_class.as_deref().map(|class| {
        let text = row.last_error.as_deref().filter(|text| !text.is_empty());
        text.map_or_else(|| class.to_owned(), |text| format!("{class}: {text}"))
    });
    let operator = row.operated_by.as_deref().map(|by| {
        let reason = row.operator_reason.as_deref().map_or_default(|reason| format!(": {reason}"));
        format!("{by}{reason}")
    });
    let lease = row
        .claimed_by
        .as_deref()
        .map(|relay| format!("{relay} until {}", optional_time(row.lease_expires_at)));
    let contents = row.contents.as_ref();
    let lines = [
        ("row", Some(row.id.to_string())),
        ("message", Some(row.message_id.to_string())),
        ("event", Some(row.event_name())),
        ("handler", row.handler.clone()),
        ("status", Some(filter::state(row))),
        ("attempts", Some(row.attempts.to_string())),
        ("claims", Some(row.claims.to_string())),
        ("claimed by", lease),
        ("key", row.ordering_key.clone()),
        ("aggregate", aggregate),
        ("correlation", row.correlation_id.clone()),
        ("caused by", row.causation_id.map(|id| id.to_string())),
        ("raised", Some(time(row.occurred_at))),
        ("stored", Some(time(row.created_at))),
        ("due", row.finished_at.is_none().then(|| time(row.available_at))),
        ("finished", row.finished_at.map(time)),
        ("resolved", row.resolved_at.filter(|_| row.known_status() != Some(Status::Dispatched)).map(time)),
        ("failing", row.failing_since.map(|since| format!("since {}", time(since)))),
        ("error", error),
        ("handlers", row.handler_progress.clone()),
        ("operator", operator),
        ("payload", contents.map(|contents| contents.payload.clone())),
        ("headers", contents.map(|contents| contents.headers.clone())),
    ];
    let lines = lines.into_iter().filter_map(|(name, text)| Some(format!("{name:12} {}", cell(&text?))));
    lines.collect::<Vec<_>>().join("\n")
}
