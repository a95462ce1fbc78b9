//! Runs a database request to completion even if its handler call is cancelled.

use crate::connection::runtime;
use std::mem::DropGuard;

/// Awaits `work`. If this future is dropped, a background task runs `work` to completion.
///
/// Detecting a dead connection can take longer than a handler's timeout. If that were cancelled each time, the pool
/// would never recover. The work begins in the caller's task, because hooks of the pool can read its task-local values.
pub(super) async fn unstoppable<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let mut work = DropGuard::new(Box::pin(work), |work| {
        // The work itself may have panicked, and then it can't be polled again.
        if let (Some(runtime), false) = (runtime(), std::thread::panicking()) {
            runtime.spawn(work);
        }
    });
    let output = work.as_mut().await;
    drop(DropGuard::dismiss(work));
    output
}
