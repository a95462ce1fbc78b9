//! Registers the handlers of a relay, and applies the rules with which its router ends subscriptions.

use crate::{
    relay::config::RelayConfig,
    router::{Router, Subscriber},
    store::{Control, Evidence, RegisteredHandler, suggestion},
    tuning::RESTART_GRACE_PERIOD,
};

/// Adds the handlers of a router to the stored subscriptions, and applies its `.retired` and `.ignore` rules. A relay
/// with an empty `program` adds no handlers; they appear only in its heartbeat.
pub(super) fn register(control: &mut Control, router: &Router, config: &RelayConfig, is_start: bool) {
    let RelayConfig { program, name: relay, .. } = config;
    if !program.is_empty() {
        control.registry.add(program, &router.handler_sets(), Evidence::Running, control.at);
    }
    for subscriber in router.subscribers() {
        let Some(handler) = control.registry.handlers.get_mut(subscriber.id) else { continue };
        handler.retired_by = None;
        if is_start && !program.is_empty() {
            handler.independent = subscriber.is_independent;
            handler.name = subscriber.name.map(str::to_owned).or(handler.name.take());
            handler.registered_by = format!("{program} on {relay}");
        }
    }
    if is_start {
        register_others(control, router, program);
    }
    for id in router.retired() {
        if !control.runs(id, |_| true)
            && let Some(handler) = control.registry.handlers.get_mut(id)
        {
            handler
                .retire(None, &format!("`.retired` in {}", if program.is_empty() { relay } else { program }));
        }
    }
    decline_ignored(control, router);
}

/// Subscribes the handlers that this build leaves to other processes, so that their events wait until those have started.
pub(in crate::relay) fn register_others(control: &mut Control, router: &Router, program: &str) {
    for (subscriber, events) in router.elsewhere() {
        // Its own process refuses to start, and a wrong id in the registry would hide the mistake.
        if program.is_empty() || rename_problem(control, router, program, subscriber).is_some() {
            continue;
        }
        let handler = control.registry.handlers.entry(subscriber.id.to_owned()).or_default();
        for event in &events {
            handler.expect(event, control.at);
        }
        if handler.has_never_run() {
            handler.independent = subscriber.is_independent;
            handler.name = subscriber.name.map(str::to_owned).or(handler.name.take());
            handler.registered_by = format!("{program}, for another process");
        }
    }
}

/// Ends the subscriptions of a router's handlers to ignored events, after the builds that read them have stopped.
fn decline_ignored(control: &mut Control, router: &Router) {
    for (event, subscriber) in
        router.ignored().iter().flat_map(|event| router.subscribers().map(move |s| (event, s)))
    {
        let wanted_at =
            control.registry.handlers.get(subscriber.id).and_then(|handler| handler.wanted_at(event));
        if wanted_at.is_some_and(|at| control.age(at) < RESTART_GRACE_PERIOD)
            || control.runs(subscriber.id, |read| read == event)
        {
            continue;
        }
        let handler = control.registry.handlers.get_mut(subscriber.id);
        if let Some(subscription) = handler.and_then(|handler| handler.events.get_mut(&*event.name)) {
            subscription.reads.remove(&event.version);
            subscription.declines.insert(event.version);
        }
    }
}

/// Describes the handler renames that contradict the stored subscriptions. Each such rename would give a handler its
/// events twice, or not at all.
pub(in crate::relay) fn rename_problems(control: &Control, router: &Router, program: &str) -> Vec<String> {
    router
        .subscribers()
        .filter_map(|subscriber| rename_problem(control, router, program, subscriber))
        .collect()
}

fn rename_problem(
    control: &Control,
    router: &Router,
    program: &str,
    subscriber: Subscriber<'_>,
) -> Option<String> {
    let is_owed = |id: &str, handler: &RegisteredHandler| {
        handler.subscriptions().next().is_some() && !router.retired().contains(id)
    };
    let owed = || control.registry.handlers.iter().filter(|(id, handler)| is_owed(id, handler));
    let is_registered = |id: &str| owed().any(|(known, _)| known == id);
    let first_id =
        |name: &str| owed().find(|(_, handler)| handler.name.as_deref() == Some(name)).map(|(id, _)| id);
    let lacking = || owed().map(|(id, _)| id.as_str()).filter(|id| !router.has_in_build(id));
    let has_run =
        |id: &str| control.registry.handlers.get(id).is_some_and(|handler| !handler.has_never_run());
    let id = subscriber.id;
    let name = subscriber.name.unwrap_or(subscriber.id);
    // In a new database all former ids are unknown, so that alone is accepted.
    let may_be_meant = |other: &&str| {
        let handler = &control.registry.handlers[*other];
        let mut events = router.routes().iter().filter(|route| router.readers(route).any(|own| own == id));
        strsim::damerau_levenshtein(id, other) <= 2
            || (handler.programs.contains(program)
                && events.any(|event| handler.events.contains_key(&*event.name)))
    };
    let is_lacking = |first: &&String| lacking().any(|other| other == *first);
    if let Some((known, first)) =
        [id, name].into_iter().find_map(|known| Some((known, first_id(known).filter(is_lacking)?)))
    {
        Some(format!(
            "{known:?} is stored as {first:?}; write `.formerly({name:?}, {first:?})`, or `.retired({first:?})` if it is another handler"
        ))
    } else if name != id && is_registered(name) && !has_run(name) {
        Some(format!(
            "a build without `.formerly` has registered {name:?} for another process; add `.retired({name:?})` to end that"
        ))
    } else if name != id && is_registered(name) {
        Some(format!(
            "{name:?} has already run under its new id; remove `.formerly`, and add `.retired({id:?})`"
        ))
    } else if name != id
        && !has_run(id)
        && let Some(near) = suggestion(id, lacking().filter(may_be_meant))
    {
        Some(format!(
            "no handler {id:?} was ever registered; did you mean `.formerly({name:?}, {near:?})`? If that handler is gone, add `.retired({near:?})`"
        ))
    } else {
        None
    }
}
