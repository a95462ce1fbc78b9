//! Tracks whether a handler is *degraded*: a recent call has failed or was slow. A degraded handler gets no first
//! tries.

use crate::{origin::log, tuning::MIN_DEGRADED_TIME};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The time of a handler's last slow or failed call, or `None` if the handler isn't degraded.
#[derive(Debug, Default)]
pub(in crate::relay) struct Degradation(Mutex<Option<Instant>>);

impl Degradation {
    pub(in crate::relay) fn is_degraded(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(in crate::relay) fn record_bad_call(&self, handler: &str) {
        let is_new = self.0.lock().replace(Instant::now()).is_none();
        if is_new {
            log!(
                info,
                handler,
                "a call has failed, was slow or couldn't begin in time, so the handler gets deliveries instead of first tries"
            );
        }
    }

    /// Records a fast, successful call, which ends the degraded state once [`MIN_DEGRADED_TIME`] has passed. Time alone
    /// doesn't end it, or a slow handler with rare events would delay the other handlers with every event.
    pub(in crate::relay) fn record_good_call(&self) {
        self.0.lock().take_if(|since| since.elapsed() >= MIN_DEGRADED_TIME);
    }
}
