//! Filters, and the table of rows.

use super::Context;
use crate::{
    args::Filter,
    failure::Failure,
    table::{Table, cell, optional, short, time},
    values::Moment,
};
use outbox_core::{
    Status,
    operate::{ListFilter, ListedRow},
    spi::{MaskValues, TIME_HINT, cause_of, shell},
};

pub(super) fn parse(args: &Filter) -> Result<ListFilter, Failure> {
    let mut filter = ListFilter::default();
    filter.failed = args.failed;
    for (name, value) in [
        ("event", &args.event),
        ("handler", &args.handler),
        ("class", &args.class),
        ("error", &args.error),
        ("key", &args.key),
        ("aggregate", &args.aggregate),
        ("message", &args.message),
        ("correlation", &args.correlation),
        ("header", &args.header),
        ("older-than", &args.older_than),
        ("newer-than", &args.newer_than),
        ("failing-for", &args.failing_for),
        ("claimed-by", &args.claimed_by),
    ] {
        if let Some(value) = value {
            filter.set(name, value).map_err(|problem| Failure::usage(format!("--{name} {problem}")))?;
        }
    }
    if let Some(text) = args.cause.as_deref().map(str::trim) {
        if text.is_empty() {
            return Err(Failure::usage("--cause must not be empty"));
        }
        filter.errors.cause = Some(if text.contains('*') { text.to_owned() } else { cause_of(text) });
    }
    if let Some(time) = &args.dead_since {
        let Moment(since) = time.parse().map_err(|_| Failure::usage(format!("--dead-since {TIME_HINT}")))?;
        filter.dead_since = Some(since);
    }
    if args.tenant.is_some() && args.waits_for.is_none() {
        return Err(Failure::usage("--tenant needs --waits-for with its handler"));
    }
    Ok(filter)
}

/// Parses the filter arguments, and returns whether there are any.
pub(super) fn is_given(args: &Filter) -> Result<bool, Failure> {
    Ok(parse(args)?.has_conditions() || args.waits_for.is_some())
}

/// Parses the filter arguments, and looks up the stored ids and the events of their handlers.
pub(super) async fn resolve(context: &Context<'_>, args: &Filter) -> Result<ListFilter, Failure> {
    let mut filter = parse(args)?;
    let store = &context.target.store;
    if let Some(id) = &args.handler {
        let control = store.control().await?;
        let id = control.handler(id)?;
        filter.handler_events = control.events_of(id);
        filter.handler = Some(id.to_owned());
    }
    if let Some(id) = &args.waits_for {
        let id = store.control().await?.handler(id)?.to_owned();
        let backlog = store.signals().await?.backlog_filter(&id, args.tenant.as_deref());
        filter.state = backlog.state;
        filter.waits_for = backlog.waits_for;
    }
    filter.use_shown_errors();
    Ok(filter)
}

/// Prints what `--cause` covers in the rows that a filter has selected, or hints on why there are none.
pub(super) fn explain_result(context: &mut Context<'_>, filter: &ListFilter, rows: &[ListedRow]) {
    let mut values = MaskValues::default();
    add_masked_values(&mut values, filter, rows);
    explain(context, filter, &values, rows.is_empty());
}

/// Adds the values that the filter's cause covers in the errors of these rows.
pub(super) fn add_masked_values(values: &mut MaskValues, filter: &ListFilter, rows: &[ListedRow]) {
    if let Some(cause) = &filter.errors.cause {
        rows.iter().flat_map(|row| &row.last_error).for_each(|error| values.add(cause, error));
    }
}

/// Like [`explain_result`], for rows that aren't in memory.
pub(super) fn explain(context: &mut Context<'_>, filter: &ListFilter, values: &MaskValues, is_empty: bool) {
    if let Some(cause) = filter.errors.cause.as_ref().filter(|cause| cause.contains('*')) {
        let found = values.fill(cause).map_or_default(|filled| format!(", which here means: {filled}"));
        context.console.print_error(&format!("using --cause {}{found}", shell(cause)));
    }
    if is_empty {
        explain_empty_result(context, filter);
    }
}

fn explain_empty_result(context: &mut Context<'_>, filter: &ListFilter) {
    if let Some(cause) = &filter.errors.cause {
        // A text with an asterisk isn't masked, although the asterisk can be a part of the error.
        let masked = cause_of(cause);
        let hint = if masked == *cause { String::new() } else { format!("; try --cause {}", shell(&masked)) };
        context.console.print_error(&format!(
            "--cause must be a whole error; * stands only for a number, an id or an address{hint}"
        ));
    }
    if filter.errors.text.is_some() {
        context.console.print_error(
            "--error must be a part of a row's last error, in the same case and without the class; if several handlers have failed, \
             choose one with --handler",
        );
    }
    if filter.aggregate_type.is_some() {
        context
            .console
            .print_error("--aggregate must match the stored type and id exactly, including their case");
    }
    warn_of_white_space(context, "aggregate", filter.aggregate_type.iter().chain(&filter.aggregate_id));
    warn_of_white_space(context, "key", &filter.ordering_key);
    warn_of_white_space(context, "correlation", &filter.correlation_id);
}

/// Points out white space around the values of a flag. They aren't trimmed, because a stored value can have it too.
pub(super) fn warn_of_white_space(
    context: &mut Context<'_>,
    flag: &str,
    values: impl IntoIterator<Item = impl AsRef<str>>,
) {
    for value in values {
        let value = value.as_ref();
        if value != value.trim() {
            context
                .console
                .print_error(&format!("warning: {value:?} in --{flag} begins or ends with white space"));
        }
    }
}

/// Formats the status of a row, and when it is due, or whether it was skipped or replayed.
pub(super) fn state(row: &ListedRow) -> String {
    // A delivery has the `created_at` of its event.
    let is_delayed =
        row.available_at > row.created_at && (row.handler.is_none() || row.error_class.is_some());
    let suffix = match (row.resolved_at, row.replayed_as) {
        _ if row.known_status() == Some(Status::Dispatched) => String::new(),
        (Some(_), Some(id)) => format!(", resolved by {id}"),
        (Some(_), None) if row.operated_by.is_some() => ", skipped".to_owned(),
        (Some(_), None) => ", resolved".to_owned(),
        (None, Some(id)) => format!(", replayed as {id}"),
        (None, None) if row.known_status() == Some(Status::Pending) && is_delayed => {
            format!(", due {}", time(row.available_at))
        }
        (None, None) => String::new(),
    };
    cell(&row.status) + &suffix
}

pub(super) fn table<'a>(rows: impl IntoIterator<Item = &'a ListedRow>) -> Table {
    let mut table =
        Table::new(&["ID", "EVENT", "HANDLER", "STATUS", "ATTEMPTS", "STORED (UTC)", "KEY", "ERROR"]);
    for row in rows {
        let error = match (&row.error_class, &row.displayed_error()) {
            // No uncertain handler is cut off.
            (Some(class), Some(text)) => {
                short(&format!("{class}: {text}"), 60 + row.uncertain_handlers.join(", ").len())
            }
            (class, _) => optional(class.as_deref()),
        };
        table.add(vec![
            row.id.to_string(),
            cell(&row.event_name()),
            optional(row.handler.as_deref()),
            state(row),
            row.attempts.to_string(),
            time(row.created_at),
            optional(row.ordering_key.as_deref()),
            error,
        ]);
    }
    table.without_empty("HANDLER")
}
