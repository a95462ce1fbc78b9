//! Relays that run in the background of a test.

pub use outbox_conformance::run_program;
use outbox_core::{
    OutboxStore, Relay, RelayConfig,
    consume::{Consumer, InboundStore, Source},
};
use std::{fmt::Debug, future::Future, time::Duration};
use tokio::{sync::oneshot, task::JoinHandle};

/// A configuration that polls every ten milliseconds.
pub fn fast() -> RelayConfig {
    let poll = Duration::from_millis(10);
    RelayConfig { poll_min: poll, poll_max: poll, ..RelayConfig::default() }
}

/// A running relay or consumer.
#[derive(Debug)]
pub struct Running {
    stop: oneshot::Sender<()>,
    ended: JoinHandle<()>,
}

impl Running {
    /// Starts a relay. Set `OUTBOX_TEST_LOG` to print its log.
    pub fn start<S: OutboxStore>(relay: Relay<S>) -> Self {
        Self::run(|stopped| async move { relay.run(stopped).await })
    }

    /// Starts a consumer with a relay that polls every ten milliseconds.
    pub fn consume<C: Source, S: InboundStore + Clone>(consumer: Consumer<C, S>) -> Self {
        let consumer = consumer.relay(|relay| relay.with_config(fast()));
        Self::run(|stopped| consumer.run(stopped))
    }

    fn run<E: Debug + Send, F>(run: impl FnOnce(Stopped) -> F) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        if std::env::var_os("OUTBOX_TEST_LOG").is_some() {
            // Fails if another relay has set it.
            let _ = tracing_subscriber::fmt().with_writer(std::io::stderr).try_init();
        }
        let (stop, stopped) = oneshot::channel::<()>();
        let running = run(Box::pin(async { drop(stopped.await) }));
        Self { stop, ended: tokio::spawn(async { running.await.unwrap() }) }
    }

    /// Stops it and waits until it has finished.
    ///
    /// # Panics
    ///
    /// If it returned an error.
    pub async fn stop(self) {
        drop(self.stop);
        self.ended.await.unwrap();
    }
}

type Stopped = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;
