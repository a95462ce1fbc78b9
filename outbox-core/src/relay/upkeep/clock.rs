//! Repairs due times after the database's clock was set back.

use crate::{
    origin::log,
    relay::shared::RelayShared,
    store::{STORE_TIMEOUT, StoreError, with_time_limit},
};
use tokio::sync::watch;

/// Makes events due that were stored while the database's clock was ahead. They would otherwise block their keys until
/// the clock catches up.
pub(super) async fn correct_due_times(
    shared: &RelayShared,
    stop: &watch::Receiver<bool>,
) -> Result<(), StoreError> {
    let mut rows = 0;
    while !*stop.borrow() {
        match with_time_limit(STORE_TIMEOUT, shared.store.correct_due_times()).await? {
            0 => break,
            corrected => rows += corrected,
        }
    }
    if rows > 0 {
        log!(warn, rows, "the database's clock was ahead when these events were stored; they are due now");
    }
    Ok(())
}
