//! Takes rows for a relay: claims, recoveries, leases, and the turns of ordering keys.

pub(super) mod blocked;
pub(super) mod claim_function;
pub(super) mod claim_ordered;
pub(super) mod claim_unordered;
pub(super) mod due_check;
mod first_rows;
pub(super) mod handled_ahead;
pub(super) mod recover;
pub(super) mod renew;
pub(super) mod retry;
pub(super) mod turns;
