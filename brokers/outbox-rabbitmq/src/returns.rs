//! Matches returned messages with their senders.
//!
//! RabbitMQ returns an unroutable message, and then confirms it. lapin attaches a returned message to the channel's
//! next confirmation, which can belong to an earlier message. So each sender records any return that it receives under
//! the message id, and waits until all earlier senders have done the same.

use lapin::Confirmation;
use outbox_core::MessageId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// Tracks the in-flight messages of one channel, and which of them the server has returned as unroutable.
#[derive(Default)]
pub(crate) struct Returns(Mutex<State>);

#[derive(Default)]
struct State {
    /// The most recently issued ticket number. Ticket numbers count the messages that are published on this channel.
    last: u64,
    /// The local sequence numbers (tickets) of the messages whose publisher confirmation hasn't been recorded yet.
    unconfirmed: BTreeSet<u64>,
    /// Whether the server has returned each message as unroutable, by message id and local sequence number (ticket).
    returned: BTreeMap<(MessageId, u64), bool>,
    /// Wakers for the publish calls that wait until earlier messages are confirmed. Each key holds two sequence numbers
    /// (tickets): that of the last awaited message, and that of the call's own message.
    waiting: BTreeMap<(u64, u64), oneshot::Sender<()>>,
    /// Whether a publish call stopped waiting before its confirmation arrived. The lost confirmation may have carried
    /// the server's notice that another message was unroutable.
    is_broken: bool,
    /// Whether the server has nacked a message on this channel. A channel that was opened while a quorum queue had no
    /// leader keeps nacking every message.
    has_nacked: bool,
}

/// The registration of one in-flight message, which holds its position in the channel's publish order.
pub(crate) struct Ticket<'a> {
    returns: &'a Returns,
    id: MessageId,
    number: u64,
    /// The highest sequence number (ticket) of any message that may have been sent on the channel before this message.
    horizon: u64,
}

impl Returns {
    /// Returns whether the channel must be replaced before the next message is published.
    pub(crate) fn is_spent(&self) -> bool {
        let state = self.0.lock();
        state.is_broken || state.has_nacked
    }

    /// Registers a message as in flight, and returns its ticket. Call this before sending the message.
    pub(crate) fn ticket(&self, id: MessageId) -> Ticket<'_> {
        let mut state = self.0.lock();
        state.last += 1;
        let number = state.last;
        state.unconfirmed.insert(number);
        state.returned.insert((id, number), false);
        Ticket { returns: self, id, number, horizon: number }
    }
}

impl Ticket<'_> {
    /// Records that the message has been sent. Until this call, messages that were registered later may be sent first.
    pub(crate) fn mark_sent(&mut self) {
        self.horizon = self.returns.0.lock().last;
    }

    /// Records the confirmation, waits for all earlier ones, and reports whether the server returned the message as
    /// unroutable. Returns `None` if that can't be determined.
    pub(crate) async fn was_returned(self, confirmation: &Confirmation) -> Option<bool> {
        self.returns.0.lock().has_nacked |= confirmation.is_nack();
        let returned = match confirmation {
            Confirmation::Ack(Some(message)) | Confirmation::Nack(Some(message)) => {
                Some(message.properties.message_id().as_ref()?.as_str().parse().ok()?)
            }
            _ => None,
        };
        self.settle(returned).await
    }

    async fn settle(self, returned: Option<MessageId>) -> Option<bool> {
        self.record_confirmation(returned)?.await.ok()?;
        self.returns.0.lock().returned.get(&(self.id, self.number)).copied()
    }

    fn record_confirmation(&self, returned: Option<MessageId>) -> Option<oneshot::Receiver<()>> {
        let mut state = Some(self.returns.0.lock()).filter(|state| !state.is_broken)?;
        if let Some(id) = returned {
            state
                .returned
                .range_mut((id, 0)..=(id, u64::MAX))
                .for_each(|(_, is_returned)| *is_returned = true);
        }
        let (done, all_before) = oneshot::channel();
        state.unconfirmed.remove(&self.number);
        state.waiting.insert((self.horizon, self.number), done);
        let oldest = state.unconfirmed.first().copied().unwrap_or(u64::MAX);
        while let Some(first) = state.waiting.first_entry().filter(|first| first.key().0 < oldest) {
            // The waiting sender may have been cancelled.
            let _ = first.remove().send(());
        }
        Some(all_before)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = self.returns.0.lock();
        state.returned.remove(&(self.id, self.number));
        if state.unconfirmed.remove(&self.number) {
            state.is_broken = true;
            state.waiting.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_return_reaches_its_sender_through_the_confirmation_of_another() {
        let returns = Returns::default();
        let returned = MessageId::new();
        let first = returns.ticket(MessageId::new());
        let second = returns.ticket(returned);
        assert_eq!(
            tokio::join!(second.settle(None), first.settle(Some(returned))),
            (Some(true), Some(false))
        );
    }

    #[tokio::test]
    async fn no_message_is_confirmed_behind_one_whose_sender_has_left() {
        let returns = Returns::default();
        let first = returns.ticket(MessageId::new());
        let second = returns.ticket(MessageId::new());
        assert_eq!(tokio::join!(second.settle(None), async { drop(first) }).0, None);
        assert!(returns.is_spent());
    }

    #[tokio::test]
    async fn a_channel_is_replaced_after_it_has_refused_a_message() {
        let returns = Returns::default();
        for (confirmation, is_spent) in [(Confirmation::Ack(None), false), (Confirmation::Nack(None), true)] {
            assert_eq!(returns.ticket(MessageId::new()).was_returned(&confirmation).await, Some(false));
            assert_eq!(returns.is_spent(), is_spent);
        }
    }
}
