//! Relays and consumers in tasks of their own, and the handle that stops them together.

use super::{Relay, RelayError, RelayHealth};
use crate::{origin::Origin, store::OutboxStore};
use std::mem::DropGuard;
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
};

/// Controls a running relay, and the consumers and monitors that were started with it. Clones control the same relay, and dropping
/// them leaves it running.
#[derive(Clone, Debug)]
pub struct RelayHandle {
    health: RelayHealth,
    stop: watch::Sender<bool>,
    /// Whether all tasks have stopped gracefully. If one ends in another way, the sender is dropped instead.
    has_stopped: watch::Receiver<bool>,
}

/// Tells the caller of [`spawn_all`] that a task has passed its startup checks.
pub(crate) type Started = Box<dyn FnOnce() + Send>;

type RunFn<E> = Box<dyn FnOnce(super::Boxed<()>, Started) -> super::Boxed<Result<(), E>> + Send>;

/// One of the tasks that a [`RelayHandle`] controls.
pub(crate) struct Task<E> {
    health: Option<RelayHealth>,
    run: RunFn<E>,
}

impl<E: 'static> Task<E> {
    /// Creates a task from a function that gets the shutdown signal.
    pub(crate) fn new<F: Future<Output = Result<(), E>> + Send + 'static>(
        health: Option<RelayHealth>,
        run: impl FnOnce(super::Boxed<()>, Started) -> F + Send + 'static,
    ) -> Self {
        Self { health, run: Box::new(|shutdown, started| Box::pin(run(shutdown, started))) }
    }

    /// Creates a task without startup checks, which is dropped at the shutdown.
    pub(crate) fn background(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self::new(None, |shutdown, started| async move {
            started();
            tokio::select! {
                () = shutdown => {}
                () = work => {}
            }
            Ok(())
        })
    }
}

/// Spawns the tasks, and returns when all have started. If one fails, it stops the others and returns that error.
pub(crate) async fn spawn_all<E: From<RelayError> + Send + 'static>(
    tasks: Vec<Task<E>>,
) -> Result<RelayHandle, E> {
    let stop = watch::Sender::new(false);
    let (stopped, has_stopped) = watch::channel(false);
    let health = RelayHealth::of_all(tasks.iter().filter_map(|task| task.health.clone()).collect());
    let handle = RelayHandle { health, stop: stop.clone(), has_stopped };
    // Stops the tasks if this future is dropped.
    let guard = DropGuard::new(stop.clone(), |stop| _ = stop.send_replace(true));
    let (started, has_started) = oneshot::channel();
    let supervisor = tokio::spawn(Origin::inherit(async move {
        supervise(tasks, stop, started).await?;
        stopped.send_replace(true);
        Ok(())
    }));
    if has_started.await.is_err() {
        return Err(supervisor
            .await
            .ok()
            .and_then(Result::err)
            .unwrap_or_else(|| RelayError::Aborted.into()));
    }
    drop(DropGuard::dismiss(guard));
    Ok(handle)
}

/// Runs the tasks until `shutdown` is ready. Dropping the future aborts them, as the end of a process does.
#[cfg(feature = "testing")]
pub(crate) async fn run_all<E: From<RelayError> + Send + 'static>(
    tasks: Vec<Task<E>>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), E> {
    let (stop, (started, _has_started)) = (watch::Sender::new(false), oneshot::channel());
    let mut supervisor = std::pin::pin!(supervise(tasks, stop.clone(), started));
    tokio::select! {
        biased;
        () = shutdown => drop(stop.send_replace(true)),
        result = &mut supervisor => return result,
    }
    supervisor.await
}

/// Runs the tasks until `stop` is set, or one of them fails.
async fn supervise<E: From<RelayError> + Send + 'static>(
    tasks: Vec<Task<E>>,
    stop: watch::Sender<bool>,
    all_started: oneshot::Sender<()>,
) -> Result<(), E> {
    let shutdown = || {
        let mut stops = stop.subscribe();
        Box::pin(async move { drop(stops.wait_for(|stop| *stop).await) })
    };
    let mut running = JoinSet::new();
    let mut have_started = true;
    // Relays start first, or a monitor would report that none runs.
    let (relays, others): (Vec<_>, Vec<_>) = tasks.into_iter().partition(|task| task.health.is_some());
    for group in [relays, others] {
        let mut starts = Vec::new();
        for task in group.into_iter().filter(|_| have_started) {
            let (started, has_started) = oneshot::channel();
            let work = (task.run)(shutdown(), Box::new(|| started.send(()).unwrap_or_default()));
            running.spawn(Origin::inherit(work));
            starts.push(has_started);
        }
        for has_started in starts {
            have_started = have_started && has_started.await.is_ok();
        }
    }
    if !have_started || all_started.send(()).is_err() {
        stop.send_replace(true);
    }
    let mut result = Ok(());
    while let Some(ended) = running.join_next().await {
        result = result.and(ended.unwrap_or_else(|_| Err(RelayError::Aborted.into())));
        if result.is_err() {
            stop.send_replace(true);
        }
    }
    shutdown().await;
    result
}

impl<S: OutboxStore> Relay<S> {
    /// Starts the relay in a new task. Returns when the startup checks have passed and the handlers are registered.
    ///
    /// # Errors
    ///
    /// The errors of [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the relay.
    pub async fn spawn(self) -> Result<RelayHandle, RelayError> {
        spawn_all(vec![self.into_task()]).await
    }

    /// Returns a task that owns the relay, so that the pools which only this relay uses are closed when it ends.
    pub(crate) fn into_task<E: From<RelayError> + 'static>(self) -> Task<E> {
        Task::new(Some(self.health()), |shutdown, started| async move {
            Ok(self.run_until(shutdown, started).await?)
        })
    }
}

impl RelayHandle {
    /// The health of the relay and its consumers, for alerts and status pages. It is `Stopped` in a process that runs neither,
    /// unless the check for [risks](crate::SetupRisk) has something to report.
    pub fn health(&self) -> RelayHealth {
        self.health.clone()
    }

    /// Stops the relay gracefully, as [`Relay::run`] describes, and waits until it has stopped.
    ///
    /// # Errors
    ///
    /// As for [`stopped`](Self::stopped).
    pub async fn shutdown(&self) -> Result<(), RelayError> {
        self.stop.send_replace(true);
        self.stopped().await
    }

    /// Waits for a signal, and then stops the relay gracefully. Await it concurrently with your server, so that a request which
    /// never ends doesn't keep the relay running until the process is killed.
    ///
    /// ```no_run
    /// # use outbox_core as outbox_seaorm;
    /// # async fn run(relay: outbox_core::RelayHandle, server: impl Future<Output = ()>) -> Result<(), outbox_core::RelayError> {
    /// let ((), stopped) = tokio::join!(server, relay.shutdown_on(outbox_seaorm::stop_signal()));
    /// stopped
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`stopped`](Self::stopped). If the relay ends before the signal, this returns immediately.
    pub async fn shutdown_on(&self, signal: impl Future<Output = ()>) -> Result<(), RelayError> {
        tokio::select! {
            () = signal => self.shutdown().await,
            stopped = self.stopped() => stopped,
        }
    }

    /// Waits until the relay has ended.
    ///
    /// # Errors
    ///
    /// [`RelayError::Aborted`] if its task has panicked, or its runtime was shut down. A panic of a handler doesn't end it.
    pub async fn stopped(&self) -> Result<(), RelayError> {
        let mut has_stopped = self.has_stopped.clone();
        has_stopped.wait_for(|has_stopped| *has_stopped).await.map(drop).map_err(|_| RelayError::Aborted)
    }
}
