//! Publishes messages. Only the outcome `accepted` is a success.
//!
//! All messages for a destination share one link, and don't wait for each other's confirmations. On Service Bus, the
//! messages of one ordering key can also share a request, because Service Bus stores a batch atomically.

mod check;
mod destinations;
mod link;
mod senders;
mod write;

pub(crate) use check::risks;
pub(crate) use destinations::Destinations;
pub(crate) use senders::Senders;

use crate::fault::Result;
use link::Deadline;
use outbox_core::publish::Outgoing;

pub(crate) async fn one(senders: &Senders, message: Outgoing) -> Result<()> {
    let deadline = Deadline::from_now();
    let destination = message.destination.clone();
    senders.broker.check_name(&destination)?;
    let message = write::message(message, senders.broker.product, senders.destinations.sessions)?;
    senders.send(&destination, &write::single(message), deadline).await
}

/// Sends messages with the same ordering key and destination in batches, stopping at the first failure. Returns the
/// number of messages that the broker has confirmed.
pub(crate) async fn in_batches(senders: &Senders, messages: Vec<Outgoing>) -> usize {
    let deadline = Deadline::from_now();
    let mut confirmed = 0;
    let destination = messages.first().map_or_default(|message| message.destination.clone());
    if senders.broker.check_name(&destination).is_err() {
        return 0;
    }
    let Destinations { sessions, max_message_bytes, .. } = senders.destinations;
    let messages = messages
        .into_iter()
        .map_while(|message| write::message(message, senders.broker.product, sessions).ok());
    let mut messages = messages.peekable();
    while let Some(batch) = write::batch(&mut messages, max_message_bytes) {
        if senders.send(&destination, &batch, deadline).await.is_err() {
            break;
        }
        confirmed += batch.message.body.len();
    }
    confirmed
}
