//! Sets the time of a pass, in a release that has no `with_clock_at`.

use crate::{Relay, Store, shop::Failure};

pub(crate) async fn pass_at(relay: &Relay<Store>, time: &str) -> Result<u64, Failure> {
    Ok(relay.pass_at(Some(time.parse()?)).await?.claimed)
}
