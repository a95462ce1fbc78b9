//! `outbox pause` and `outbox resume`.

use super::{Context, list::MAX_SCAN_ROWS, operator_name};
use crate::{
    args::{self, PauseTarget},
    failure::{Exit, Failure},
    json,
    table::cell,
};
use outbox_core::{
    operate::{HeaderFilter, ListFilter, ListRequest, OperateError, Pause, PauseEntry, Signals},
    spi::Control,
};
use serde_json::{Value, json};

fn parse(target: &PauseTarget) -> Pause {
    match (&target.event, &target.handler, &target.header) {
        (Some(event), ..) => Pause::Event(event.clone()),
        (_, Some(handler), _) => Pause::Handler(handler.trim().to_owned()),
        (.., Some(header)) => Pause::Header(header.clone()),
        _ => Pause::All,
    }
}

pub(super) async fn pause(context: &mut Context<'_>, args: &args::Pause) -> Result<Exit, Failure> {
    let wanted = parse(&args.target);
    let by = operator_name(args.operator.by.as_deref())?;
    let control = context.target.store.control().await?;
    let (wanted, nearest) = resolve_handler(&control, wanted);
    let mut pauses = vec![wanted.clone()];
    let mut matching = Vec::new();
    if wanted != Pause::All {
        matching = pausable(&context.target.store.signals().await?);
        matching.retain(|(name, _)| wanted.covers(name));
    } else if !args.yes {
        let url = &context.target.url;
        context.console.confirm(&format!("This stops all delivery in {url} until `outbox resume --all`."))?;
    }
    if wanted.is_pattern() {
        pauses = matching.iter().map(|(_, pause)| pause.clone()).collect();
        pauses.sort_by(|a, b| a.name().cmp(b.name()));
        pauses.dedup();
    }
    if pauses.is_empty() {
        let kind = wanted.kind();
        return Err(Failure::refused(format!(
            "nothing is paused, because no known {kind} matches {:?}; `outbox {kind}s` lists them",
            wanted.name()
        )));
    }
    for pause in &pauses {
        context.target.store.pause(pause, &by, args.operator.reason.as_deref()).await?;
    }
    let versions = if matches!(wanted, Pause::Event(_)) { " in all versions" } else { "" };
    let is_known = is_known(&control, &wanted);
    let advice =
        nearest.map_or_else(|| "check the spelling".to_owned(), |id| format!("did you mean {id:?}?"));
    let warning = if wanted.is_pattern() {
        format!("\nA new {} that matches won't be paused.", wanted.kind())
    } else if let Some(header) = wanted.header() {
        typo_warning(context, header).await?
    } else if wanted != Pause::All && (is_known == Some(false) || matching.is_empty()) {
        format!("\nwarning: no live relay has this name; {advice}")
    } else {
        String::new()
    };
    context.print(
        || format!("{} paused{versions}; relays stop delivery within about a second{warning}", subject(&pauses)),
        || json!({ "paused": json::pause_target(&wanted), "matched": targets(&pauses), "by": by, "is_known": is_known }),
    );
    Ok(Exit::Success)
}

/// Warns if none of the newest rows has the header. A pause with a typo would silently stop nothing.
async fn typo_warning(context: &Context<'_>, header: &HeaderFilter) -> Result<String, Failure> {
    let mut filter = ListFilter::default();
    filter.header = Some(header.clone());
    for without_deliveries in [true, false] {
        filter.without_deliveries = without_deliveries;
        let request = ListRequest {
            newest_first: true,
            limit: 1,
            max_read: Some(MAX_SCAN_ROWS),
            ..ListRequest::new(&filter)
        };
        if !context.target.store.list(&request).await?.rows.is_empty() {
            return Ok(String::new());
        }
    }
    Ok("\nwarning: no recent row has this header; check its name and value, also their case".to_owned())
}

/// Returns two pause targets for each known event and handler name: the first to match the operator's `*` pattern
/// against, the second to store. They differ for a renamed handler, whose pause is stored under its former id.
fn pausable(signals: &Signals) -> Vec<(Pause, Pause)> {
    let stored = signals.events.iter().map(|event| &event.event_type);
    let events = stored.chain(signals.handlers.iter().flat_map(|handler| &handler.events));
    let events = events.map(|name| (Pause::Event(name.clone()), Pause::Event(name.clone())));
    let handlers = signals.handlers.iter().flat_map(|handler| {
        [handler.name(), &handler.id]
            .map(|name| (Pause::Handler(name.to_owned()), Pause::Handler(handler.id.clone())))
    });
    events.chain(handlers).collect()
}

/// Formats pauses as the start of a sentence: `event a.b is`, or `event a.b, event a.c are`.
fn subject(pauses: &[Pause]) -> String {
    let names: Vec<_> = pauses.iter().map(|pause| cell(&pause.to_string())).collect();
    format!("{} {}", names.join(", "), if names.len() == 1 { "is" } else { "are" })
}

fn targets(pauses: &[Pause]) -> Vec<Value> {
    pauses.iter().map(json::pause_target).collect()
}

/// Replaces the handler name in `pause` with the id under which the database stores that handler. An unknown name is
/// kept, so that a handler can be paused before its first deploy, and is returned with the most similar known id.
fn resolve_handler(control: &Control, pause: Pause) -> (Pause, Option<String>) {
    let Pause::Handler(id) = &pause else { return (pause, None) };
    match control.handler(id) {
        Ok(stored) => (Pause::Handler(stored.to_owned()), None),
        Err(OperateError::Handler { nearest, .. }) => (pause, nearest),
        Err(_) => (pause, None),
    }
}

/// Whether a live relay has the event or handler; `None` without live relays.
fn is_known(control: &Control, pause: &Pause) -> Option<bool> {
    let relays = &control.relays;
    let mut events = relays.iter().flat_map(|relay| &relay.handlers);
    let is_known = match pause {
        Pause::Event(_) => events.any(|(event, _)| pause.covers(&Pause::Event(event.name.to_string()))),
        Pause::Handler(_) => {
            events.flat_map(|(_, ids)| ids).any(|id| pause.covers(&Pause::Handler(id.clone())))
        }
        _ => true,
    };
    (!relays.is_empty()).then_some(is_known)
}

pub(super) async fn resume(context: &mut Context<'_>, target: &PauseTarget) -> Result<Exit, Failure> {
    let typed = parse(target);
    let control = context.target.store.control().await?;
    let (wanted, _) = resolve_handler(&control, typed.clone());
    let mut renamed = Vec::new();
    if wanted.is_pattern() {
        renamed = pausable(&context.target.store.signals().await?);
    }
    let mut ended = Vec::new();
    for PauseEntry { pause, .. } in &control.pauses {
        let is_renamed = renamed.iter().any(|(name, own)| own == pause && wanted.covers(name));
        if (typed.covers(pause) || wanted.covers(pause) || is_renamed)
            && context.target.store.resume(pause).await?
        {
            ended.push(pause.clone());
        }
    }
    if ended.is_empty() {
        return Err(Failure::refused(not_paused(&wanted, &control.pauses)));
    }
    context.print(
        || format!("{} resumed", subject(&ended)),
        || json!({ "resumed": json::pause_target(if wanted.is_pattern() { &wanted } else { &ended[0] }), "matched": targets(&ended) }),
    );
    Ok(Exit::Success)
}

fn not_paused(pause: &Pause, others: &[PauseEntry]) -> String {
    let pause = if *pause == Pause::All { "delivery as a whole".to_owned() } else { pause.to_string() };
    let others: Vec<_> = others.iter().map(|entry| cell(&entry.pause.to_string())).collect();
    if others.is_empty() {
        return format!("{pause} is not paused, and nothing else is");
    }
    format!("{pause} is not paused; end the other pauses one by one: {}", others.join(", "))
}
