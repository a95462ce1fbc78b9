//! The calls of a handler. They end as the scenario says, and are recorded.

use crate::{
    database::Database,
    events,
    faulty_store::{Commit, FaultyStore},
    history::Entry,
    scenario::{Guard, Handler, Outcome},
    stage::Stage,
    stall::stall,
    transaction::Tx,
};
use outbox_core::{
    HandlerError, MessageContext, SetupRisk, Step,
    publish::{Outgoing, PUBLISH_TIMEOUT, PublishError, Publisher},
};
use std::{future::pending, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The settling time of steps. With the handlers' timeout, it is longer than a call can outlive its lease.
const SETTLING_TIME: Duration = Duration::from_secs(30);

/// A handler in one process.
pub(crate) struct Actor<D> {
    pub(crate) stage: Arc<Stage>,
    pub(crate) store: FaultyStore<D>,
    pub(crate) handler: Handler,
}

impl<D> Clone for Actor<D> {
    fn clone(&self) -> Self {
        Self { stage: self.stage.clone(), store: self.store.clone(), handler: self.handler }
    }
}

impl<D: Database> Actor<D> {
    pub(crate) fn guard(&self) -> Option<Guard> {
        self.stage.settings.guard(self.handler)
    }

    pub(crate) async fn handle(self, messages: Vec<MessageContext>) -> Result<(), HandlerError> {
        result(self.call(messages).await)
    }

    /// The errors of calls without an effect say so.
    pub(crate) async fn handle_once(self, step: Step, cx: MessageContext) -> Result<(), HandlerError> {
        let event = events::number(cx.payload());
        step.once(async |_| result(self.call(vec![cx]).await).map_err(HandlerError::not_sent)).await?;
        self.stage.record(Entry::GotResult(self.store.process, self.handler, event));
        Ok(())
    }

    /// A transient error doesn't say that its call had no effect, so the step has to ask.
    pub(crate) async fn handle_step(self, step: Step, cx: MessageContext) -> Result<(), HandlerError> {
        let event = events::number(cx.payload());
        let call = async |_| match self.call(vec![cx]).await {
            outcome @ Outcome::Transient => result(outcome),
            outcome => result(outcome).map_err(HandlerError::not_sent),
        };
        let ask = async |_| {
            let found = self.has_had_effect(event).then_some(());
            self.stage.travel().await;
            Ok::<_, HandlerError>(found)
        };
        step.once(call).or_ask(ask).settling_time(SETTLING_TIME).await?;
        self.stage.record(Entry::Committed(self.store.process, self.handler, event));
        Ok(())
    }

    fn has_had_effect(&self, event: usize) -> bool {
        let own = (self.store.tables.side, self.handler, event);
        self.stage.state().history.iter().any(|(_, entry)| entry.effect() == Some(own))
    }

    async fn call(&self, messages: Vec<MessageContext>) -> Outcome {
        let (events, outcome) = self.begin_with(&messages);
        if let Outcome::OutlivesLease(beyond) = outcome {
            let (stage, process, handler) = (self.stage.clone(), self.store.process, self.handler);
            let late: Vec<_> = events
                .iter()
                .zip(&messages)
                .map(|(event, cx)| Entry::Outlived(process, handler, *event, cx.fencing_token()))
                .collect();
            let effect = move || late.into_iter().for_each(|entry| stage.record(entry));
            stall(self.stage.clone(), process, messages, beyond, effect).await;
        }
        self.end(&events, outcome).await
    }

    /// With `Tx`, it is the commit that can outlive the lease.
    pub(crate) async fn handle_in(self, tx: Tx, messages: Vec<MessageContext>) -> Result<(), HandlerError> {
        let (events, outcome) = self.begin_with(&messages);
        result(self.end(&events, outcome).await)?;
        tx.begin(move |rows| {
            let (Self { stage, store, handler }, messages) = (self.clone(), messages.clone());
            let commit = Commit { handler, events: events.clone(), rows };
            Box::pin(async move {
                if let Outcome::OutlivesLease(beyond) = outcome {
                    let (late, commit) = (store.clone(), commit.clone());
                    stall(stage, store.process, messages, beyond, move || drop(late.write_progress(&commit)))
                        .await;
                }
                store.commit(commit).await
            })
        });
        Ok(())
    }

    fn begin_with(&self, messages: &[MessageContext]) -> (Vec<usize>, Outcome) {
        let events: Vec<_> = messages.iter().map(|cx| events::number(cx.payload())).collect();
        let outcome = self.begin(&events);
        for (event, cx) in events.iter().zip(messages) {
            self.stage.record(Entry::Fenced(self.store.process, self.handler, *event, cx.fencing_token()));
        }
        (events, outcome)
    }

    fn begin(&self, events: &[usize]) -> Outcome {
        self.stage.record(Entry::Called(self.store.process, self.handler, events.to_vec()));
        self.stage.outcome(self.store.tables.side, self.handler, events)
    }

    /// Takes the time of a call. A call that is cancelled meanwhile has no effect.
    async fn end(&self, events: &[usize], outcome: Outcome) -> Outcome {
        let Self { stage, store: FaultyStore { process, .. }, handler } = self;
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
            stage.record(Entry::Returned(*process, *handler, *event, outcome));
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

fn result(outcome: Outcome) -> Result<(), HandlerError> {
    match outcome {
        Outcome::Ok | Outcome::Slow(_) | Outcome::OutlivesLease(_) => Ok(()),
        Outcome::Delayed(delay) => Err(HandlerError::transient("busy").retry_after(delay)),
        Outcome::Terminal => Err(HandlerError::terminal("refused")),
        Outcome::Uncertain => Err(HandlerError::uncertain("no answer")),
        Outcome::Unavailable => Err(HandlerError::unavailable("down")),
        _ => Err(HandlerError::transient("failed")),
    }
}

impl<D: Database> Publisher for Actor<D> {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        let events = [events::number(&message.text())];
        match self.end(&events, self.begin(&events)).await {
            // A publisher can't see its lease, so it doesn't outlive it.
            Outcome::Ok | Outcome::Slow(_) | Outcome::OutlivesLease(_) => {
                self.stage.broker.publish(message).await
            }
            Outcome::Uncertain => {
                self.stage.broker.publish(message).await?;
                Err(PublishError::unavailable("no confirmation"))
            }
            Outcome::Terminal => Err(PublishError::rejected("too large")),
            Outcome::Delayed(_) => Err(PublishError::no_destination("no topic")),
            _ => Err(PublishError::unavailable("down")),
        }
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.stage.broker.check(destinations).await
    }
}
