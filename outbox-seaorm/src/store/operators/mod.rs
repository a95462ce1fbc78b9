//! The actions, lists and counts of operators.

pub(super) mod catch_up;
pub(super) mod erase;
pub(super) mod filter;
pub(super) mod list;
pub(super) mod operate;
pub(super) mod outages;
pub(crate) mod signals;
