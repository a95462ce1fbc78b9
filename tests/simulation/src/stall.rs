//! Calls that outlive their lease, as in a process that was paused.

use crate::{history::Process, stage::Stage};
use outbox_core::MessageContext;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

/// The effect of a call that is under way.
struct Pending<F: FnOnce() + Send + 'static> {
    stage: Arc<Stage>,
    messages: Vec<MessageContext>,
    at: Instant,
    effect: Option<F>,
}

/// Waits for a lease and the time beyond it, while the process can't renew. If the relay cancels the call because its lease has
/// ended, `late_effect` runs all the same. If it cancels the call earlier, nothing happens.
pub(crate) async fn stall(
    stage: Arc<Stage>,
    process: Process,
    messages: Vec<MessageContext>,
    beyond: Duration,
    late_effect: impl FnOnce() + Send + 'static,
) {
    let time = stage.settings.lease + beyond;
    stage.state().stalls.insert(process, stage.elapsed() + time);
    let mut pending = Pending { stage, messages, at: Instant::now() + time, effect: Some(late_effect) };
    sleep_until(pending.at).await;
    pending.effect = None;
}

impl<F: FnOnce() + Send + 'static> Drop for Pending<F> {
    fn drop(&mut self) {
        let has_ended = self.messages.iter().any(|cx| cx.lease_ends() <= Instant::now().into_std());
        if let Some(effect) = self.effect.take().filter(|_| has_ended) {
            let at = self.at;
            self.stage.spawn(async move {
                sleep_until(at).await;
                effect();
            });
        }
    }
}
