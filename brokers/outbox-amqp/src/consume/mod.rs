//! Receives messages. A message stays locked in the broker until the consumer has stored and accepted it.
//!
//! A queue needs one link. On Service Bus, a queue with sessions needs one for each session that is being received.

mod open;
mod read;
mod receiver;
mod risks;
mod subscription;

pub(crate) use read::SHARED_GROUP_PREFIX;
pub use subscription::Subscription;
