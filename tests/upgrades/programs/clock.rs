//! Sets the time of a pass.

use crate::{Relay, Store, library::testing::with_clock_at, shop::Failure};

/// Returns the number of claimed rows.
pub(crate) async fn pass_at(relay: &Relay<Store>, time: &str) -> Result<u64, Failure> {
    Ok(with_clock_at(time.parse()?, relay.pass()).await?.claimed)
}
