//! Stores messages as rows of an outbox, as the requests of webhooks are stored.

use super::{PositionChange, Received, store::InboundStore};
use crate::{
    publish::{Outgoing, PublishError},
    raise::Envelope,
    store::RAISED_AGGREGATE_HEADER,
    wake::wake_relays_of,
};
use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// Stores messages as a consumer would, without a broker. A row keeps what is left of its event's `give_up_after`.
#[derive(Debug)]
pub struct RowWriter<S> {
    store: S,
    /// Messages that wait for the next transaction.
    waiting: Mutex<Vec<Waiting>>,
    /// The lock held by the call that is storing the waiting messages, so that concurrent calls share a
    /// transaction.
    storing: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Waiting {
    event: Envelope,
    done: oneshot::Sender<Result<(), String>>,
}

impl<S: InboundStore> RowWriter<S> {
    /// Creates a writer for the tables of `store`.
    pub fn new(store: S) -> Self {
        Self { store, waiting: Mutex::default(), storing: tokio::sync::Mutex::default() }
    }

    /// Stores a message, unless one with its id is stored already.
    ///
    /// # Errors
    ///
    /// The message isn't a valid event, or the store is unavailable.
    pub async fn write(&self, message: Outgoing) -> Result<(), PublishError> {
        let event = Received::from(&message).event().map_err(PublishError::rejected)?;
        let mut event = event.with_time_left(message.time_left);
        if let Some((kind, subject)) = message.ambiguous_type.zip(message.attributes.get("subject"))
            && let Some(id) = subject.strip_prefix(&format!("{kind}/"))
        {
            event.aggregate_type = Some(kind);
            event.aggregate_id = Some(id.to_owned());
            event.check().map_err(PublishError::rejected)?;
        }
        event.aggregate_type.take_if(|_| event.headers.contains_key(RAISED_AGGREGATE_HEADER));
        let (done, mut result) = oneshot::channel();
        self.waiting.lock().push(Waiting { event, done });
        // The first of several calls stores the messages of all. It holds the lock until it has sent their results.
        let _storing = self.storing.lock().await;
        match result.try_recv() {
            Ok(result) => return result.map_err(PublishError::unavailable),
            Err(TryRecvError::Closed) => return Err(PublishError::unavailable("storing it was interrupted")),
            Err(TryRecvError::Empty) => {}
        }
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let (events, waiting): (Vec<_>, Vec<_>) =
            waiting.into_iter().map(|Waiting { event, done }| (event, done)).unzip();
        let stored = self.store.store_received("local", &events, &PositionChange::default()).await;
        let result = stored.map(drop).map_err(|error| error.to_string());
        for done in waiting {
            drop(done.send(result.clone()));
        }
        wake_relays_of(self.store.outbox_name().as_ref());
        result.map_err(PublishError::unavailable)
    }
}
