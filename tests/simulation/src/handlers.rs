//! The router of a build. Its handlers end as the scenario says, and record their calls.

use crate::{
    database::Database,
    events::{self, PlacedV1, PlacedV2, Reserved, Shipped, Stock, VisitedV1, VisitedV2},
    faulty_store::{Commit, FaultyStore},
    history::{Entry, Process},
    scenario::{Build, Guard, Handler, Kind, Mode, Outcome, RATE},
    stage::Stage,
    transaction::Tx,
};
use outbox_core::{
    AtMostOnce, Batch, EventSet, HandlerError, MessageContext, Router, RouterBuilder,
    publish::{DestinationProblem, Outgoing, PUBLISH_TIMEOUT, Publication, PublishError, Publisher},
};
use std::{future::pending, sync::Arc};
use tokio::time::sleep;

pub(crate) const TOPIC: &str = "orders";

/// A handler in one process.
struct Actor<D> {
    stage: Arc<Stage>,
    store: FaultyStore<D>,
    handler: Handler,
}

impl<D> Clone for Actor<D> {
    fn clone(&self) -> Self {
        Self { stage: self.stage.clone(), store: self.store.clone(), handler: self.handler }
    }
}

pub(crate) fn router<D: Database>(store: &FaultyStore<D>, build: &Build) -> Router {
    let (stage, process) = (&store.tables.stage, store.process);
    let mut router = Router::builder().discover_only([]);
    let independent_only = build.independent == build.handlers;
    for handler in build.handlers.iter().copied() {
        let is_renamed = build.renamed.contains(&handler) && has_run(stage, process, handler);
        let id = format!("{}{}", handler.id(), if is_renamed { "-renamed" } else { "" });
        router = Actor { stage: stage.clone(), store: store.clone(), handler }.register(router, &id, build);
        if is_renamed {
            router = router.formerly(&id, handler.id());
        }
        let mode = build.modes.get(&handler).copied();
        if mode.is_some_and(Mode::has_rate) {
            router = router.rate(&id, 1, RATE);
        }
        if matches!(mode, Some(Mode::Tenants | Mode::TenantsAndRate)) {
            router = router.circuit_by(&id, |cx| cx.ordering_key().map(str::to_owned));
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
    router.build().expect("all builds are valid")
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

fn numbers(messages: &[MessageContext]) -> Vec<usize> {
    messages.iter().map(|cx| events::number(cx.payload())).collect()
}

impl<D: Database> Actor<D> {
    fn register(self, router: RouterBuilder, id: &str, build: &Build) -> RouterBuilder {
        match (self.handler, build.reads_v2) {
            (Handler::Mail | Handler::Sms, false) => self.on::<PlacedV1>(router, id, build),
            (Handler::Mail | Handler::Sms, true) => self.on::<PlacedV2>(router, id, build),
            (Handler::Search, _) if build.drops_shipped => self.on::<Reserved>(router, id, build),
            (Handler::Search, false) if build.modes.is_empty() && self.guard().is_none() => {
                router.on_events(id, "sim-stock.*", move |cx| self.clone().handle(vec![cx]))
            }
            (Handler::Search, _) => self.on::<Stock>(router, id, build),
            (Handler::Ledger, _) => self.on::<Shipped>(router, id, build),
            (Handler::Stats, false) => self.on::<VisitedV1>(router, id, build),
            (Handler::Stats, true) => self.on::<VisitedV2>(router, id, build),
            (Handler::Broker, reads_v2) => {
                let stock = if build.drops_shipped { events::name(Kind::Reserved) } else { "sim-stock.*" };
                let publication = Publication::new(id, self).to(TOPIC).events(stock);
                router.publish(if reads_v2 {
                    publication.event::<PlacedV2>().event::<VisitedV2>()
                } else {
                    publication.event::<PlacedV1>().event::<VisitedV1>()
                })
            }
        }
    }

    fn on<E: EventSet>(self, router: RouterBuilder, id: &str, build: &Build) -> RouterBuilder {
        let messages = |batch: Batch<E>| batch.into_iter().map(|(_, cx)| cx).collect();
        match (build.modes.get(&self.handler), self.guard()) {
            (Some(Mode::Batch(size)), Some(Guard::Tx)) => {
                router.on_batch(id, *size, move |batch: Batch<E>, tx: Tx| {
                    self.clone().handle_in(tx, messages(batch))
                })
            }
            (Some(Mode::Batch(size)), _) => {
                router.on_batch(id, *size, move |batch: Batch<E>| self.clone().handle(messages(batch)))
            }
            (_, Some(Guard::Tx)) => router
                .on_set(id, move |_: E, cx: MessageContext, tx: Tx| self.clone().handle_in(tx, vec![cx])),
            (_, Some(Guard::AtMostOnce)) => router
                .on_set(id, move |_: E, cx: MessageContext, _: AtMostOnce| self.clone().handle(vec![cx])),
            (_, None) => router.on_set(id, move |_: E, cx: MessageContext| self.clone().handle(vec![cx])),
        }
    }

    fn guard(&self) -> Option<Guard> {
        self.stage.settings.guard(self.handler)
    }

    async fn handle_in(self, tx: Tx, messages: Vec<MessageContext>) -> Result<(), HandlerError> {
        let (store, handler, events) = (self.store.clone(), self.handler, numbers(&messages));
        tx.begin(move |rows| {
            let (store, events) = (store.clone(), events.clone());
            Box::pin(async move { store.commit(Commit { handler, events, rows }).await })
        });
        self.handle(messages).await
    }

    async fn handle(self, messages: Vec<MessageContext>) -> Result<(), HandlerError> {
        match self.act(numbers(&messages)).await {
            Outcome::Ok | Outcome::Slow(_) => Ok(()),
            Outcome::Delayed(delay) => Err(HandlerError::transient("busy").retry_after(delay)),
            Outcome::Terminal => Err(HandlerError::terminal("refused")),
            Outcome::Uncertain => Err(HandlerError::uncertain("no answer")),
            Outcome::Unavailable => Err(HandlerError::unavailable("down")),
            _ => Err(HandlerError::transient("failed")),
        }
    }

    /// Takes the time of a call. A call that is cancelled meanwhile has no effect.
    async fn act(&self, events: Vec<usize>) -> Outcome {
        let Self { stage, store: FaultyStore { process, .. }, handler } = self;
        stage.record(Entry::Called(*process, *handler, events.clone()));
        let outcome = stage.outcome(process.program.side(), *handler);
        let time = match outcome {
            Outcome::Slow(time) => time,
            // Longer than the time limit of handlers. A publisher has to end by itself.
            Outcome::Timeout => PUBLISH_TIMEOUT,
            _ => stage.up_to(stage.settings.handler_time),
        };
        if !time.is_zero() {
            sleep(time).await;
        }
        for event in events {
            stage.record(Entry::Returned(*process, *handler, event, outcome));
        }
        match outcome {
            // Unlike `panic!`, this prints nothing.
            Outcome::Panic => std::panic::resume_unwind(Box::new("simulated panic")),
            Outcome::Kill => {
                stage.state().killed.push(*process);
                stage.changed.notify_waiters();
                pending().await
            }
            outcome => outcome,
        }
    }
}

impl<D: Database> Publisher for Actor<D> {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        match self.act(vec![events::number(&message.text())]).await {
            Outcome::Ok | Outcome::Slow(_) => self.stage.broker.publish(message).await,
            Outcome::Uncertain => {
                self.stage.broker.publish(message).await?;
                Err(PublishError::unavailable("no confirmation"))
            }
            Outcome::Terminal => Err(PublishError::rejected("too large")),
            Outcome::Delayed(_) => Err(PublishError::no_destination("no topic")),
            _ => Err(PublishError::unavailable("down")),
        }
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<DestinationProblem>, PublishError> {
        self.stage.broker.check(destinations).await
    }
}
