//! Repairs what a database's clock that was set back leaves behind.

use crate::{
    relay::shared::Shared,
    store::{OutboxStore, STORE_TIMEOUT, StoreError, with_time_limit},
};
use tokio::sync::watch;

/// Makes events due that were stored in what is now the future. They would wait until then, and so would their keys.
pub(super) async fn correct_due_times(
    shared: &Shared,
    stop: &watch::Receiver<bool>,
) -> Result<(), StoreError> {
    let mut rows = 0;
    while !*stop.borrow() {
        match with_time_limit(STORE_TIMEOUT, shared.store.correct_due_times(shared.now)).await? {
            0 => break,
            corrected => rows += corrected,
        }
    }
    if rows > 0 {
        tracing::warn!(
            rows,
            "the database's clock was ahead when these events were stored; they are due now"
        );
    }
    Ok(())
}
