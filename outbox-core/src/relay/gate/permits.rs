//! Lets the calls of a handler that want a permit at the same time share one request.

use std::sync::{Mutex, PoisonError};
use tokio::sync::oneshot::{self, error::TryRecvError};

#[derive(Default)]
pub(in crate::relay) struct PermitRequests {
    /// The calls that wait for the next request.
    asking: Mutex<Vec<oneshot::Sender<()>>>,
    /// Held during a request.
    request: tokio::sync::Mutex<()>,
}

impl PermitRequests {
    /// Returns whether this call has a permit. `request` gets the number of permits to take, and returns how many it has got.
    pub(in crate::relay) async fn take<F: Future<Output = u32>>(
        &self,
        request: impl FnOnce(u32) -> F,
    ) -> bool {
        let asking = || self.asking.lock().unwrap_or_else(PoisonError::into_inner);
        let (permit, mut answer) = oneshot::channel();
        asking().push(permit);
        let _request = tokio::select! {
            biased;
            answer = &mut answer => return answer.is_ok(),
            request = self.request.lock() => request,
        };
        // The answer can have come at the same moment as the lock.
        if let ended @ (Ok(()) | Err(TryRecvError::Closed)) = answer.try_recv() {
            return ended.is_ok();
        }
        let calls = std::mem::take(&mut *asking());
        let taken = request(u32::try_from(calls.len()).unwrap_or(u32::MAX)).await;
        for call in calls.into_iter().take(taken as usize) {
            let _ = call.send(());
        }
        answer.await.is_ok()
    }
}
