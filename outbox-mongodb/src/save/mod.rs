//! Saves documents and their events in one transaction.

mod documents;
mod error;
mod events;
mod open;
mod transaction;

pub use documents::Documents;
pub use error::SaveError;
pub use events::Appended;
pub(crate) use open::OpenTransaction;
pub use transaction::Transaction;

use crate::db::{Db, back_off_after_conflict};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a save is retried after conflicts, during an overload, or while the replica set elects a primary.
const SAVE_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest pause before a save is sent to an overloaded server again. Jitter can double it.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn run<T, E, F>(db: &Db, mut work: impl FnMut(Transaction) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
    E: From<SaveError>,
{
    let started = Instant::now();
    let mut conflicts = 0;
    loop {
        let open = OpenTransaction::begin(db).await?;
        let result = match work(open.transaction().clone()).await {
            Ok(value) => open.commit().await.map(|()| value).map_err(E::from),
            Err(error) => Err(open.abort().await.map_or_else(E::from, |()| error)),
        };
        if result.is_ok()
            || !(open.is_retryable() || open.met_overload())
            || started.elapsed() >= SAVE_RETRY_TIMEOUT
        {
            return result;
        }
        drop(result);
        if open.met_overload() {
            sleep(OVERLOAD_PAUSE.mul_f64(1.0 + fastrand::f64())).await;
        }
        conflicts += 1;
        back_off_after_conflict(conflicts).await;
    }
}
