//! The state of a connected subscription. Its receivers are polled only inside `receive`, so they grant link credit
//! only during that call.

use super::receiver::{Receiver, Shared};
use crate::{
    broker::{Broker, Node, Product},
    connection::{Connection, RESPONSE_TIMEOUT},
    fault::{Fault, Kind, Result},
    service_bus::Renewal,
};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use outbox_core::consume::{BATCH_BYTES, Received};
use std::{
    mem::DropGuard,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::watch, task::JoinSet, time::timeout};

/// The number of AMQP frames that all receiving links of a subscription can buffer together. This is 16 MiB, or one
/// frame per message of a consumer's batch.
const MAX_BUFFERED_FRAMES: usize = 512;

#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) max_sessions: u16,
    pub(super) release_after: Duration,
}

pub(super) struct Open {
    /// The receivers that wait for a message.
    waiting: FuturesUnordered<BoxFuture<'static, Result<(Receiver, Received)>>>,
    /// The receivers that aren't waiting for a message. They hold the unsettled messages of the last batch.
    idle: Vec<Receiver>,
    /// An error that occurred after part of a batch had arrived. The next `receive` call returns it.
    failure: Option<Fault>,
    is_receiving: watch::Sender<bool>,
    _release: JoinSet<()>,
    _renewal: Option<Renewal>,
    shared: Arc<Shared>,
}

impl Open {
    /// `probes` is false for a queue that must not be attached on trial.
    pub(super) async fn new(
        broker: &Broker,
        connection: Connection,
        node: &Node,
        settings: Settings,
        probes: bool,
    ) -> Result<Self> {
        let renewal = connection.authorize(node).await?;
        let answer = if probes { connection.probe(node).await } else { Ok(()) };
        let (links, session_time) = match answer {
            Ok(()) => (1, None),
            Err(Fault { kind: Kind::NeedsSessions, .. }) => {
                (settings.max_sessions.into(), Some(settings.release_after / 2))
            }
            Err(fault) => return Err(fault),
        };
        let frames = MAX_BUFFERED_FRAMES / links;
        let credit = AtomicU32::new(0);
        let shared = Arc::new(Shared { connection, node: node.clone(), session_time, frames, credit });
        let is_receiving = watch::Sender::new(true);
        let mut release = JoinSet::new();
        if broker.product == Product::ServiceBus {
            release.spawn(release_when_unused(
                shared.clone(),
                is_receiving.subscribe(),
                settings.release_after,
            ));
        }
        Ok(Self {
            waiting: FuturesUnordered::new(),
            idle: (0..links).map(|_| Receiver::new(shared.clone())).collect(),
            failure: None,
            is_receiving,
            _release: release,
            _renewal: renewal,
            shared,
        })
    }

    pub(super) fn has_sessions(&self) -> bool {
        self.shared.session_time.is_some()
    }

    /// Returns a batch of up to `limit` messages. Cancel safe, because it awaits only the first message.
    pub(super) async fn receive(&mut self, limit: usize) -> Result<Vec<Received>> {
        self.failure.take().map_or(Ok(()), Err)?;
        self.check_connection()?;
        self.is_receiving.send_replace(true);
        let _receiving = DropGuard::new(self.is_receiving.clone(), |flag| _ = flag.send_replace(false));
        self.waiting.extend(self.idle.drain(..).map(|receiver| receiver.next().boxed()));
        // The consumer has capacity for `limit` messages. Any more would sit in the client until their locks expire.
        let credit = limit.min(MAX_BUFFERED_FRAMES) / self.waiting.len().max(1);
        self.shared.credit.store(u32::try_from(credit.max(1)).unwrap_or(1), Relaxed);
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut next = Some(self.waiting.next().await.ok_or_else(Fault::ended)?);
        while let Some(result) = next {
            let (mut receiver, first) = match result {
                Ok(found) => found,
                Err(fault) if batch.is_empty() => return Err(fault),
                Err(fault) => {
                    self.failure = Some(fault);
                    break;
                }
            };
            let mut message = Some(first);
            let mut has_capacity = true;
            while let Some(received) = message {
                bytes += received.size();
                batch.push(received);
                has_capacity = batch.len() < limit && bytes < BATCH_BYTES;
                message = has_capacity.then(|| receiver.try_next()).flatten();
            }
            self.idle.push(receiver);
            next = has_capacity.then(|| self.waiting.next().now_or_never().flatten()).flatten();
        }
        Ok(batch)
    }

    pub(super) async fn acknowledge(&mut self) -> Result<()> {
        self.check_connection()?;
        for receiver in &mut self.idle {
            self.shared.connection.await_response(RESPONSE_TIMEOUT, receiver.settle()).await?;
        }
        Ok(())
    }

    /// Fails if the connection has closed. Messages in the client's buffer have lost their locks in that case.
    fn check_connection(&self) -> Result<()> {
        if self.shared.connection.is_open() { Ok(()) } else { Err(Fault::ended()) }
    }

    /// Detaches the links and closes the connection. The broker redelivers unacknowledged messages.
    pub(super) async fn close(self) {
        let Self { waiting, mut idle, shared, .. } = self;
        drop(waiting);
        join_all(idle.iter_mut().map(Receiver::detach)).await;
        shared.connection.close().await;
    }
}

/// Aborts the connection once the consumer hasn't been receiving for `limit`, as happens while it can't store messages.
/// Otherwise Service Bus would use the remaining credit to redeliver a message each time its lock expires, and
/// dead-letter it after ten deliveries.
async fn release_when_unused(shared: Arc<Shared>, mut is_receiving: watch::Receiver<bool>, limit: Duration) {
    while is_receiving.wait_for(|is_receiving| !is_receiving).await.is_ok() {
        if timeout(limit, is_receiving.changed()).await.is_err() {
            tracing::info!(
                subscription = shared.node.name,
                "the consumer stores nothing; it gives its messages back"
            );
            return shared.connection.abort();
        }
    }
}
