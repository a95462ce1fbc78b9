//! Combines the concurrent requests for a handler's rate permits into one request to the store.

use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};

#[derive(Default)]
pub(in crate::relay) struct PermitRequests {
    /// The handler calls that wait for a rate limit permit from the next request to the store.
    waiters: Mutex<Vec<oneshot::Sender<()>>>,
    /// The lock that allows one request to the store at a time.
    request: tokio::sync::Mutex<()>,
}

impl PermitRequests {
    /// Tries to take one permit, and returns whether it was granted. `request` receives the number of permits that all
    /// waiting calls need, and returns how many the store granted.
    pub(in crate::relay) async fn take<F: Future<Output = u32>>(
        &self,
        request: impl FnOnce(u32) -> F,
    ) -> bool {
        let waiters = || self.waiters.lock();
        let (permit, mut response) = oneshot::channel();
        waiters().push(permit);
        let _request = tokio::select! {
            biased;
            response = &mut response => return response.is_ok(),
            request = self.request.lock() => request,
        };
        // The response may have arrived at the same moment as the lock.
        if let ended @ (Ok(()) | Err(TryRecvError::Closed)) = response.try_recv() {
            return ended.is_ok();
        }
        let calls = std::mem::take(&mut *waiters());
        let taken = request(u32::try_from(calls.len()).unwrap_or(u32::MAX)).await;
        for call in calls.into_iter().take(taken as usize) {
            let _ = call.send(());
        }
        response.await.is_ok()
    }
}
