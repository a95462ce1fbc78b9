//! A call with the argument `AtMostOnce` of 0.2.0. The current build has a `Step` under the same id.

use crate::HandlerError;
pub(crate) use crate::library::AtMostOnce as Once;

pub(crate) async fn make(
    once: Once,
    call: impl Future<Output = Result<String, HandlerError>> + Send,
) -> Result<(), HandlerError> {
    call.await.map(|receipt| once.receipt(&receipt))
}
