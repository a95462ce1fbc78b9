//! Catches panics of user code.

use crate::mask::mask;
use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

/// Calls an observer. If it panics, the panic is logged and the caller continues.
pub(crate) fn call_observer(observer: impl FnOnce()) {
    if catch_panic(observer).is_err() {
        tracing::error!("an observer of the outbox panicked; its panic is ignored");
    }
}

/// Runs user code and catches its panic.
///
/// # Errors
///
/// The [masked](mask) panic message, if the panic value is a string.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Option<String>> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().copied();
        let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).map(mask);
        // Dropping the panic value can panic as well. The value of that second panic is leaked, because dropping it
        // could panic again.
        if let Err(another) = catch_unwind(AssertUnwindSafe(|| drop(panic))) {
            std::mem::forget(another);
        }
        text
    })
}

/// As [`catch_panic`], for a future.
pub(crate) async fn catch_async_panic<T>(future: impl Future<Output = T>) -> Result<T, Option<String>> {
    let mut future = pin!(future);
    poll_fn(|cx| match catch_panic(|| future.as_mut().poll(cx)) {
        Ok(poll) => poll.map(Ok),
        Err(text) => Poll::Ready(Err(text)),
    })
    .await
}
