//! The options with which a process of a build starts.

use crate::{
    actor::Actor,
    database::Database,
    events::{self, NeverSaved, PlacedV1, PlacedV2, Reserved, Shipped, Stock, VisitedV1, VisitedV2},
    faulty_store::FaultyStore,
    history::{Entry, Process},
    scenario::{Build, Guard, Handler, Kind, Mode, RATE, Side},
    stage::Stage,
    transaction::{Pool, Tx},
};
use outbox_core::{
    Batch, EventSet, HandlerError, MessageContext, RouterBuilder, Step, publish::Publication, spi::Startup,
};

pub(crate) const TOPIC: &str = "orders";

/// Lets a consumer run in a build that has no other handler for it.
const IDLE: &str = "idle.wait";

/// Describes the process as `StartOptions` does.
pub(crate) fn startup<D: Database>(store: &FaultyStore<D>, build: &Build) -> Startup<FaultyStore<D>, ()> {
    let (program, mut startup) = (store.process.program, Startup::default());
    startup.configure_router(|router| add_handlers(router, store, &build.whole()));
    let mut own: Vec<_> = build.handlers.iter().map(|handler| id_of(store, build, *handler)).collect();
    if program.side() == Side::Inbound {
        startup
            .add_consumer(store.tables.stage.broker.subscribe("reports", TOPIC), ["*"], |consumer| consumer);
        if own.is_empty() {
            startup
                .configure_router(|router| router.on(IDLE, async |_: NeverSaved| Ok::<_, HandlerError>(())));
            own.push(IDLE.to_owned());
        }
    }
    if build.split.is_some() {
        startup.choose_handlers(&format!("{program:?}"), own);
    }
    startup
}

fn id_of<D>(store: &FaultyStore<D>, build: &Build, handler: Handler) -> String {
    let is_renamed = build.renamed.contains(&handler) && has_run(&store.tables.stage, store.process, handler);
    format!("{}{}", handler.id(), if is_renamed { "-renamed" } else { "" })
}

fn add_handlers<D: Database>(router: RouterBuilder, store: &FaultyStore<D>, build: &Build) -> RouterBuilder {
    let stage = &store.tables.stage;
    let mut router = router.discover_only([]).state(Pool);
    let independent_only = build.independent == build.handlers;
    for handler in build.handlers.iter().copied() {
        let id = id_of(store, build, handler);
        router = register(Actor { stage: stage.clone(), store: store.clone(), handler }, router, &id, build);
        if id != handler.id() {
            router = router.formerly(&id, handler.id());
        }
        let mode = build.modes.get(&handler).copied();
        if mode.is_some_and(Mode::has_rate) {
            router = router.rate(&id, 1, RATE);
        }
        if matches!(mode, Some(Mode::Tenants | Mode::TenantsAndRate)) {
            let stage = stage.clone();
            router = router.circuit_by(&id, move |cx| {
                Some(stage.event(events::number(cx.payload())).tenant.to_string())
            });
        }
        if build.independent.contains(&handler) && !mode.is_some_and(Mode::implies_independent) {
            router = router.independent(if independent_only { "*" } else { &id });
        }
    }
    for handler in &build.retired {
        router = router.retired(handler.id());
    }
    for kind in Kind::ALL {
        if build.ignores_others && build.handlers_of(kind).next().is_none() {
            router = router.ignore_versions(events::name(kind), 1..=1 + u16::from(kind.has_v2()));
        } else if build.ignores_v2 && kind.has_v2() {
            router = router.ignore_versions(events::name(kind), [2]);
        }
    }
    router
}

/// Whether a relay on the same tables has started with this handler. Otherwise its former id would be a wrong one.
fn has_run(stage: &Stage, process: Process, handler: Handler) -> bool {
    let history = &stage.state().history;
    let has_started = |other: &Process| history.iter().any(|(_, entry)| *entry == Entry::Started(*other));
    history.iter().any(|(_, entry)| {
        matches!(entry, Entry::Launched(other, build)
            if other.program.side() == process.program.side() && build.handlers.contains(&handler) && has_started(other))
    })
}

fn register<D: Database>(actor: Actor<D>, router: RouterBuilder, id: &str, build: &Build) -> RouterBuilder {
    match (actor.handler, build.reads_v2) {
        (Handler::Mail | Handler::Sms, false) => on::<PlacedV1>(actor, router, id, build),
        (Handler::Mail | Handler::Sms, true) => on::<PlacedV2>(actor, router, id, build),
        (Handler::Search, _) if build.drops_shipped => on::<Reserved>(actor, router, id, build),
        (Handler::Search, false) if build.modes.is_empty() && actor.guard().is_none() => {
            router.on_any(id, "sim-stock.*", move |cx| actor.clone().handle(vec![cx]))
        }
        (Handler::Search, _) => on::<Stock>(actor, router, id, build),
        (Handler::Ledger, _) => on::<Shipped>(actor, router, id, build),
        (Handler::Stats, false) => on::<VisitedV1>(actor, router, id, build),
        (Handler::Stats, true) => on::<VisitedV2>(actor, router, id, build),
        (Handler::Broker, reads_v2) => {
            let stock = if build.drops_shipped { events::name(Kind::Reserved) } else { "sim-stock.*" };
            let publication = Publication::new(id, actor).to(TOPIC).events(stock);
            router.publish(if reads_v2 {
                publication.event::<PlacedV2>().event::<VisitedV2>()
            } else {
                publication.event::<PlacedV1>().event::<VisitedV1>()
            })
        }
    }
}

fn on<E: EventSet>(
    actor: Actor<impl Database>,
    router: RouterBuilder,
    id: &str,
    build: &Build,
) -> RouterBuilder {
    let messages = |batch: Batch<E>| batch.into_iter().map(|(_, cx)| cx).collect();
    match (build.modes.get(&actor.handler), actor.guard()) {
        (Some(Mode::Batch(size)), Some(Guard::Tx)) => {
            router.on_batch(id, *size, move |batch: Batch<E>, tx: Tx| {
                actor.clone().handle_in(tx, messages(batch))
            })
        }
        (Some(Mode::Batch(size)), _) => {
            router.on_batch(id, *size, move |batch: Batch<E>| actor.clone().handle(messages(batch)))
        }
        (_, Some(Guard::Tx)) => {
            router.on_set(id, move |_: E, cx: MessageContext, tx: Tx| actor.clone().handle_in(tx, vec![cx]))
        }
        (_, Some(Guard::StepWithoutAsk)) => {
            router.on_set(id, move |_: E, cx: MessageContext, step: Step| actor.clone().handle_once(step, cx))
        }
        (_, Some(Guard::Step)) => {
            router.on_set(id, move |_: E, cx: MessageContext, step: Step| actor.clone().handle_step(step, cx))
        }
        (_, None) => router.on_set(id, move |_: E, cx: MessageContext| actor.clone().handle(vec![cx])),
    }
}
