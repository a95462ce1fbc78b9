//! `outbox pause` and `outbox resume`.

use super::{Context, operator_name};
use crate::{
    args::{self, PauseTarget},
    failure::{Exit, Failure},
    json,
    table::cell,
};
use outbox_core::{
    OutboxOperator, OutboxStore,
    operate::{OperateError, Pause, PauseEntry},
    spi::Control,
};
use serde_json::json;

fn parse(target: &PauseTarget) -> Result<Pause, Failure> {
    let pause = match (&target.event, &target.handler) {
        (Some(event), _) => Pause::Event(event.clone()),
        (_, Some(handler)) => Pause::Handler(handler.clone()),
        _ => Pause::All,
    };
    OperateError::check_pause(&pause)?;
    Ok(pause)
}

pub(super) async fn pause(context: &mut Context<'_>, args: &args::Pause) -> Result<Exit, Failure> {
    let control = context.target.store.control(None).await?;
    let (pause, nearest) = stored(&control, parse(&args.target)?);
    let by = operator_name(args.operator.by.as_deref())?;
    if pause == Pause::All && !args.yes {
        let url = &context.target.url;
        context.console.confirm(&format!("This stops all delivery in {url} until `outbox resume --all`."))?;
    }
    let is_known = is_known(&control, &pause);
    context.target.store.pause(&pause, &by, args.operator.reason.as_deref()).await?;
    let has_nearest = nearest.is_some();
    let advice =
        nearest.map_or_else(|| "check the spelling".to_owned(), |id| format!("did you mean {id:?}?"));
    let warning = if is_known == Some(false) || (is_known.is_none() && has_nearest) {
        format!("\nwarning: no live relay has this name; {advice}")
    } else {
        String::new()
    };
    context.print(
        || format!("{pause} is paused; relays stop delivery within about a second{warning}"),
        || json!({ "paused": json::pause_target(&pause), "by": by, "is_known": is_known }),
    );
    Ok(Exit::Success)
}

/// Gives a renamed handler its stored id. An unknown one can be paused before its first deploy, and has the nearest id.
fn stored(control: &Control, pause: Pause) -> (Pause, Option<String>) {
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
        Pause::Event(name) => events.any(|(event, _)| event.name == *name),
        Pause::Handler(id) => events.any(|(_, ids)| ids.contains(id)),
        _ => true,
    };
    (!relays.is_empty()).then_some(is_known)
}

pub(super) async fn resume(context: &mut Context<'_>, target: &PauseTarget) -> Result<Exit, Failure> {
    let mut pause = parse(target)?;
    if !context.target.store.resume(&pause).await? {
        let control = context.target.store.control(None).await?;
        (pause, _) = stored(&control, pause);
        if !context.target.store.resume(&pause).await? {
            return Err(Failure::refused(not_paused(&pause, &control.pauses)));
        }
    }
    context.print(|| format!("{pause} is resumed"), || json!({ "resumed": json::pause_target(&pause) }));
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
