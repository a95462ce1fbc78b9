//! Writes the results of calls: marks, deliveries, and the records of steps.

pub(super) mod deliveries;
pub(super) mod effects;
pub(crate) mod mark;
