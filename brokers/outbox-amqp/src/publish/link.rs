//! The sending link to one destination.

use super::write::Request;
use crate::{
    broker::Node,
    connection::{Attached, Connection},
    fault::{Fault, Kind, Result},
    service_bus::Renewal,
};
use fe2o3_amqp::{
    Sender,
    link::{SendError, delivery::DeliveryFut},
    types::messaging::Outcome,
};
use futures_util::FutureExt;
use outbox_core::publish::PUBLISH_TIMEOUT;
use std::{
    mem::DropGuard,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::Mutex,
    task::coop::unconstrained,
    time::{Instant, sleep, sleep_until, timeout_at},
};

/// The minimum time that the broker gets to confirm a sent message.
const MIN_CONFIRM_TIMEOUT: Duration = Duration::from_secs(7);

/// How often a sender that awaits a confirmation checks whether its link has ended.
const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The deadlines for sending and for confirmation in one publish call. Both precede the relay's own timeout.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    /// The latest time at which a message may be sent.
    pub(super) to_send: Instant,
    to_confirm: Instant,
}

impl Deadline {
    pub(super) fn from_now() -> Self {
        let to_confirm = Instant::now() + PUBLISH_TIMEOUT.saturating_sub(Duration::from_secs(1));
        Self { to_send: to_confirm - MIN_CONFIRM_TIMEOUT, to_confirm }
    }
}

pub(super) struct Link {
    sender: Mutex<Attached<Sender>>,
    _renewal: Option<Renewal>,
    connection: Arc<Connection>,
    /// The fault with which the broker or the network ended the link. Unset while the link is attached.
    end: OnceLock<Fault>,
    /// Whether new messages must use another link. Messages already sent on this link can still be confirmed.
    is_retired: AtomicBool,
}

impl Link {
    pub(super) async fn attach(connection: Arc<Connection>, node: Node, max_bytes: u64) -> Result<Self> {
        let renewal = connection.authorize(&node).await?;
        let sender = Mutex::new(connection.sender(&node, max_bytes).await?);
        Ok(Self {
            sender,
            _renewal: renewal,
            connection,
            end: OnceLock::new(),
            is_retired: AtomicBool::new(false),
        })
    }

    pub(super) fn is_usable(&self) -> bool {
        self.end.get().is_none() && !self.is_retired.load(Relaxed) && self.connection.is_open()
    }

    pub(super) async fn send(&self, request: &Request, deadline: Deadline) -> Result<()> {
        let Ok(outcome) = timeout_at(deadline.to_send, self.enqueue(request)).await else {
            self.is_retired.store(true, Relaxed);
            return Err(Fault::other("it takes no messages; the queue or the disk may be full"));
        };
        let outcome = outcome?;
        // If the wait is abandoned, the message could remain in the client's buffer and be sent later.
        let abort_guard = DropGuard::new((), |()| self.connection.abort());
        let outcome = tokio::select! {
            biased;
            outcome = outcome => outcome.map_err(|error| self.record_end(error.into())),
            fault = self.ended() => Err(fault),
            () = sleep_until(deadline.to_confirm) => return Err(Fault::other("it doesn't confirm messages")),
        };
        DropGuard::dismiss(abort_guard);
        // Retire the link if access was denied, because a new link gets a new token.
        confirmed(outcome?)
            .inspect_err(|fault| _ = self.is_retired.fetch_or(fault.kind == Kind::Denied, Relaxed))
    }

    /// Passes a message to the client library, and returns a future for the broker's outcome.
    async fn enqueue(
        &self,
        request: &Request,
    ) -> Result<DeliveryFut<std::result::Result<Outcome, SendError>>> {
        let mut sender = self.sender.lock().await;
        self.end.get().cloned().map_or(Ok(()), Err)?;
        // With `unconstrained`, the send yields only to wait for credit, so a timeout can't leave a partial message.
        unconstrained(sender.link.send_batchable_ref(request)).await.map_err(|error| match error {
            SendError::MessageSizeExceeded(error) => too_large(request, error.size, error.max_size),
            error => self.record_end(error.into()),
        })
    }

    /// Waits until the link has ended, and returns the cause. The client reports a broken connection only to the next
    /// send, not to sends that await confirmation. This method polls, because awaiting the detach would hold the
    /// sender's lock.
    async fn ended(&self) -> Fault {
        loop {
            sleep(DETACH_POLL_INTERVAL).await;
            if let Some(fault) = self.end.get() {
                return fault.clone();
            }
            if let Ok(mut sender) = self.sender.try_lock()
                && let Some(error) = sender.link.on_detach().now_or_never()
            {
                return self.record_end(error.into());
            }
        }
    }

    fn record_end(&self, fault: Fault) -> Fault {
        self.end.get_or_init(|| fault).clone()
    }
}

#[allow(
    clippy::match_wildcard_for_single_variants,
    reason = "the client's feature `transaction` adds an outcome"
)]
fn confirmed(outcome: Outcome) -> Result<()> {
    Err(match outcome {
        Outcome::Accepted(_) => return Ok(()),
        Outcome::Rejected(rejected) => rejected
            .error
            .as_ref()
            .map_or_else(|| Fault::other("it can't store the message; the queue may be full"), Fault::from),
        Outcome::Released(_) => Fault::new(Kind::Missing, "no queue is bound for this message"),
        _ => Fault::other("it hasn't stored the message"),
    })
}

fn too_large(request: &Request, bytes: u64, limit: u64) -> Fault {
    let payload: usize = request.message.body.iter().map(|data| data.0.len()).sum();
    let text = format!(
        "the message has {bytes} bytes, of which {payload} are its payload, and the broker accepts {limit}; raise the limit, or send less"
    );
    Fault::new(Kind::Invalid, text)
}
