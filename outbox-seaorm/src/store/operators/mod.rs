//! The actions, lists and counts of operators.

pub(crate) mod aggregate_index;
pub(super) mod catch_up;
pub(super) mod erase;
pub(super) mod filter;
pub(super) mod list;
mod locked;
mod matches;
pub(super) mod operate;
pub(super) mod outages;
mod repair;
pub(crate) mod signals;
