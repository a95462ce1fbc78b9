//! Retries deadlocks, serialization failures and busy databases.

use outbox_core::{StoreError, StoreErrorKind, operate::OperateError, spi::log};
use std::{fmt::Display, time::Duration};

const MAX_ATTEMPTS: u32 = 5;
const BASE_BACKOFF: Duration = Duration::from_millis(10);

/// Retries an operation after a conflict. The operation must be one transaction that checks row states and tokens, so
/// that it can be repeated.
pub(super) async fn retried<T, F>(operation: impl FnMut() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    retry_conflicts(operation, is_conflict).await
}

fn is_conflict(error: &StoreError) -> bool {
    error.kind() == StoreErrorKind::Conflict
}

/// Retries an operation with jittered exponential backoff while it fails with a conflict, for at most [`MAX_ATTEMPTS`]
/// attempts.
pub(crate) async fn retry_conflicts<T, E, F>(
    mut operation: impl FnMut() -> F,
    is_conflict: impl Fn(&E) -> bool,
) -> Result<T, E>
where
    E: Display,
    F: Future<Output = Result<T, E>>,
{
    for attempt in 1.. {
        match operation().await {
            Err(error) if is_conflict(&error) && attempt < MAX_ATTEMPTS => {
                log!(debug, attempt, %error, "conflict with another transaction; trying again");
                tokio::time::sleep(BASE_BACKOFF.saturating_mul(1 << attempt).mul_f64(fastrand::f64())).await;
            }
            result => return result,
        }
    }
    unreachable!("the last try returns")
}

/// Retries an operator's action after a conflict with another transaction, like [`retried`].
pub(super) async fn retried_action<T, F>(operation: impl FnMut() -> F) -> Result<T, OperateError>
where
    F: Future<Output = Result<T, OperateError>>,
{
    let is_conflict =
        |error: &OperateError| matches!(error, OperateError::Store(error) if is_conflict(error));
    retry_conflicts(operation, is_conflict).await
}
