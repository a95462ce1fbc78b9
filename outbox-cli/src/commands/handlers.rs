//! `outbox handlers`.

use super::Context;
use crate::{
    failure::{Exit, Failure},
    json,
    table::{Table, at_least, cell, optional, optional_time, span},
};
use outbox_core::{
    OutboxTools,
    operate::{HandlerSignals, Signals},
};
use serde_json::json;

pub(super) async fn run(context: &mut Context<'_>) -> Result<Exit, Failure> {
    let signals = signals(context).await?;
    let mut parts =
        vec![table(&signals, |_| true).unwrap_or_else(|| "no relay has registered a handler".to_owned())];
    parts.extend(warnings(&signals, &*context.target.store));
    context.print(|| parts.join("\n\n"), || json!({ "handlers": json::handlers(&signals) }));
    Ok(Exit::Success)
}

/// Reads the state of the outbox, with each handler's own backlog.
pub(super) async fn signals(context: &Context<'_>) -> Result<Signals, Failure> {
    let mut signals = context.target.store.signals().await?;
    signals.subtract_finished(&*context.target.store).await?;
    Ok(signals)
}

/// Renders the table of the handlers that match `is_chosen`. Returns `None` if none matches.
pub(super) fn table(signals: &Signals, is_chosen: impl Fn(&HandlerSignals) -> bool) -> Option<String> {
    let mut table = Table::new(&[
        "HANDLER",
        "FORMERLY",
        "STATE",
        "INDEPENDENT",
        "BACKLOG",
        "LAG",
        "DEAD",
        "OLDEST (UTC)",
        "LAST SEEN (UTC)",
        "REGISTERED BY",
    ]);
    for handler in signals.handlers.iter().filter(|handler| is_chosen(handler)) {
        let state = match &handler.retired_by {
            _ if handler.is_running && signals.pause_of(handler).is_some() => "paused".to_owned(),
            _ if handler.is_running => "running".to_owned(),
            Some(by) => format!("retired by {}", cell(by)),
            None => "stopped".to_owned(),
        };
        table.add(vec![
            cell(handler.name()),
            optional(handler.former_id()),
            state,
            if handler.is_independent { "yes" } else { "no" }.to_owned(),
            at_least(handler.backlog(), handler.is_complete()),
            span(signals.age(handler.ready_since())),
            at_least(handler.dead_letters(), signals.has_all_dead()),
            optional_time(handler.oldest()),
            optional_time(handler.seen_at),
            optional(handler.registered_by.as_deref()),
        ]);
    }
    (!table.is_empty()).then(|| table.without_empty("FORMERLY").text())
}

/// Returns a warning, with its fix, for each handler whose waiting events no running relay can deliver.
pub(super) fn warnings(signals: &Signals, store: &dyn OutboxTools) -> Vec<String> {
    let warning = |absence: outbox_core::operate::Absence<'_>| {
        let fix = absence.fix(|arguments| store.command(arguments));
        format!("warning: {}\n  fix: {}", cell(&absence.to_string()), cell(&fix))
    };
    signals.absences().map(warning).collect()
}
