//! `outbox retire` and `outbox forget`, which end subscriptions.

use super::{Context, operator_name, selection::Counter};
use crate::{
    args::Retire,
    failure::{Exit, Failure},
};
use outbox_core::{
    operate::{EventSignals, ListFilter, OperateError, Signals, StateFilter},
    spi::CallAction,
};
use serde_json::json;

pub(super) async fn run(context: &mut Context<'_>, args: &Retire) -> Result<Exit, Failure> {
    let by = operator_name(args.by.as_deref())?;
    let event = args.event.as_deref();
    OperateError::check_texts(&by, None)?;
    let control = context.target.store.control().await?;
    let id = control.retirable(&args.handler, event)?;
    let what = event.map_or_else(|| args.handler.clone(), |event| format!("{} for {event}", args.handler));
    report_calls(context, id, event).await?;
    if !args.yes {
        let signals = context.target.store.signals().await?;
        let (_, open) = open_deliveries(&signals, &[id], event);
        context.console.confirm(&format!(
            "This retires {what} in {}: it deletes {open}, and no more events are kept for it.",
            context.target.url
        ))?;
    }
    let deleted = context.target.store.retire(id, event, &by).await?;
    context.print(
        || format!("{what} is retired; deleted {}", deliveries(deleted)),
        || json!({ "retired": id, "event": event, "deleted": deleted }),
    );
    Ok(Exit::Success)
}

pub(super) async fn forget(
    context: &mut Context<'_>,
    program: &str,
    retire: bool,
    yes: bool,
) -> Result<Exit, Failure> {
    let control = context.target.store.control().await?;
    if control.relays.iter().any(|relay| relay.program == program) {
        return Err(Failure::refused(format!("{program} is running; stop it first")));
    }
    let retired = if retire { control.handlers_only_in(program) } else { Vec::new() };
    let (n, open) = open_deliveries(&context.target.store.signals().await?, &retired, None);
    for id in &retired {
        report_calls(context, id, None).await?;
    }
    if n > 0 && !yes {
        let ids = retired.join(", ");
        let url = &context.target.url;
        context.console.confirm(&format!("This retires {ids} in {url}, and deletes {open}."))?;
    }
    for id in &retired {
        context.target.store.retire(id, None, &format!("outbox forget {program}")).await?;
    }
    if !context.target.store.forget_program(program).await? {
        let hint = control.nearest_program(program).map(|near| format!("; did you mean {near:?}?"));
        let hint = hint.unwrap_or_default();
        return Err(Failure::refused(format!("no relay of a program {program:?} has run{hint}")));
    }
    let mut lines =
        vec![format!("no event waits for the handlers of {program} any more, unless it runs again")];
    if !retired.is_empty() {
        lines.push(format!("retired {}; deleted {open}", retired.join(", ")));
    }
    context.print(|| lines.join("\n"), || json!({ "forgotten": program, "retired": retired }));
    Ok(Exit::Success)
}

/// Prints the unfinished calls that a retirement abandons, in the handler's deliveries and in shared rows.
async fn report_calls(context: &mut Context<'_>, handler: &str, event: Option<&str>) -> Result<(), Failure> {
    let events = context.target.store.control().await?.events_of(handler);
    for state in [StateFilter::Live, StateFilter::Replayable] {
        let mut filter = ListFilter::default();
        (filter.state, filter.handler, filter.event_type) =
            (state, Some(handler.into()), event.map(Into::into));
        filter.handler_events.clone_from(&events);
        let mut counter = Counter::new(context, &filter, None).await?;
        counter.action = Some(CallAction::Abandon);
        let mut selected = counter.count(context).await?;
        selected.calls.keep_only(handler);
        selected.report_calls(context, false)?;
    }
    Ok(())
}

/// Counts the unfinished rows and dead letters in the queues of the handlers `ids`, optionally only for the event
/// `name`. Also returns the count as text, such as "at least 3 deliveries".
fn open_deliveries(signals: &Signals, ids: &[&str], name: Option<&str>) -> (u64, String) {
    let handlers = signals.handlers.iter().filter(|handler| ids.contains(&&*handler.id));
    let is_chosen = |event: &&EventSignals| name.is_none_or(|name| event.event_type == name);
    let events: Vec<_> = handlers.flat_map(|handler| &handler.deliveries).filter(is_chosen).collect();
    let n = events.iter().map(|event| event.unfinished() + event.dead_letters()).sum();
    let at_least = if events.iter().all(|event| event.is_complete) { "" } else { "at least " };
    (n, format!("{at_least}{}", deliveries(n)))
}

fn deliveries(n: u64) -> String {
    if n == 1 { "1 delivery".to_owned() } else { format!("{n} deliveries") }
}
