//! Runs a database request to completion even if its handler call is cancelled.

use crate::connection::runtime;
use std::pin::Pin;

/// Awaits `work`. If this future is dropped, a background task runs `work` to completion.
///
/// Detecting a dead connection can take longer than a handler's timeout. If that were cancelled each time, the pool
/// would never recover. The work begins in the caller's task, because hooks of the pool can read its task-local values.
pub(super) async fn unstoppable<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let mut guard = SpawnOnDrop(Some(Box::pin(work)));
    let Some(work) = &mut guard.0 else { unreachable!("it was just set") };
    let output = work.await;
    guard.0 = None;
    output
}

struct SpawnOnDrop<T: Send + 'static>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T: Send> Drop for SpawnOnDrop<T> {
    fn drop(&mut self) {
        // The work itself may have panicked, and then it can't be polled again.
        if let (Some(work), Some(runtime), false) = (self.0.take(), runtime(), std::thread::panicking()) {
            runtime.spawn(work);
        }
    }
}
