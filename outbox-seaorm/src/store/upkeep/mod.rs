//! What a relay does periodically: checks of the set-up, purges, and corrections of due times.

pub(crate) mod ahead;
pub(crate) mod check;
pub(super) mod pool_check;
pub(super) mod purge;
pub(crate) mod risks;
