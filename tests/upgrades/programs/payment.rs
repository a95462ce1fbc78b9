//! A call that mustn't repeat. A release can replace this file with its own, in `tests/upgrades/releases`.

use crate::HandlerError;
pub(crate) use crate::library::Step as Once;

pub(crate) async fn make(
    once: Once,
    call: impl Future<Output = Result<String, HandlerError>> + Send,
) -> Result<(), HandlerError> {
    once.once(|_| call).await.map(drop)
}
