//! Matches returned messages with their senders.
//!
//! RabbitMQ returns a message without a queue, and then confirms it. lapin attaches a returned message to the next confirmation
//! of the channel, which can be that of an earlier message. So each sender passes on what it got, by the message id, and waits
//! until the senders before it have done the same.

use lapin::Confirmation;
use outbox_core::MessageId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};
use tokio::sync::oneshot;

/// The messages that are on their way in one channel.
#[derive(Default)]
pub(crate) struct Returns(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of the last ticket.
    last: u64,
    /// Tickets whose confirmation wasn't passed on.
    unconfirmed: BTreeSet<u64>,
    /// Whether the message of a ticket was returned.
    returned: BTreeMap<(MessageId, u64), bool>,
    /// Waiting senders, by the last ticket that they wait for and by their own.
    waiting: BTreeMap<(u64, u64), oneshot::Sender<()>>,
    /// Whether a sender has left without its confirmation, which can hide the return of another message.
    is_broken: bool,
    /// Whether the server has refused a message. A channel that was opened while a quorum queue had no leader goes on refusing
    /// all of them.
    has_refused: bool,
}

/// The place of one message in its channel.
pub(crate) struct Ticket<'a> {
    returns: &'a Returns,
    id: MessageId,
    number: u64,
    /// The last ticket whose message can be before this one.
    horizon: u64,
}

impl Returns {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the next message needs another channel.
    pub(crate) fn is_spent(&self) -> bool {
        let state = self.lock();
        state.is_broken || state.has_refused
    }

    /// Call it before the message is sent.
    pub(crate) fn ticket(&self, id: MessageId) -> Ticket<'_> {
        let mut state = self.lock();
        state.last += 1;
        let number = state.last;
        state.unconfirmed.insert(number);
        state.returned.insert((id, number), false);
        Ticket { returns: self, id, number, horizon: number }
    }
}

impl Ticket<'_> {
    /// Call it when the message is sent. Until then, later tickets can overtake it.
    pub(crate) fn sent(&mut self) {
        self.horizon = self.returns.lock().last;
    }

    /// Whether the message was returned. `None` if that can't be known.
    pub(crate) async fn was_returned(self, confirmation: &Confirmation) -> Option<bool> {
        self.returns.lock().has_refused |= confirmation.is_nack();
        let returned = match confirmation {
            Confirmation::Ack(Some(message)) | Confirmation::Nack(Some(message)) => {
                Some(message.properties.message_id().as_ref()?.as_str().parse().ok()?)
            }
            _ => None,
        };
        self.settle(returned).await
    }

    async fn settle(self, returned: Option<MessageId>) -> Option<bool> {
        self.pass_on(returned)?.await.ok()?;
        self.returns.lock().returned.get(&(self.id, self.number)).copied()
    }

    fn pass_on(&self, returned: Option<MessageId>) -> Option<oneshot::Receiver<()>> {
        let mut state = Some(self.returns.lock()).filter(|state| !state.is_broken)?;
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
            // Its sender may be gone.
            let _ = first.remove().send(());
        }
        Some(all_before)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = self.returns.lock();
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
        let (returns, returned) = (Returns::default(), MessageId::new());
        let (first, second) = (returns.ticket(MessageId::new()), returns.ticket(returned));
        assert_eq!(
            tokio::join!(second.settle(None), first.settle(Some(returned))),
            (Some(true), Some(false))
        );
    }

    #[tokio::test]
    async fn no_message_is_confirmed_behind_one_whose_sender_has_left() {
        let returns = Returns::default();
        let (first, second) = (returns.ticket(MessageId::new()), returns.ticket(MessageId::new()));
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
