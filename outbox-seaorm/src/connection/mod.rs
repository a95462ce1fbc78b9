//! Keeps broken connections out of pools: connections with a cancelled statement, unresponsive connections, and
//! connections to a former primary. Also opens the dedicated pools of a relay.

mod budget;
mod close;
mod demand;
mod depth;
mod driver;
#[cfg(feature = "testing")]
mod memory;
mod other_clients;
mod own_pools;
mod permits;
mod pool;
#[cfg(feature = "testing")]
pub(crate) mod server_rows;
mod shrink;
mod statements;
mod transaction;
mod writer;

pub(crate) use budget::{
    ConnectionBudget, ConnectionUsage, LiveDemands, STATE_KEEPS_POOL, STATE_REMEDY, STATE_SHARES,
};
pub(crate) use close::{Closing, begin_on, cancel_safe, canceller, runtime};
pub(crate) use demand::{ConnectionDemand, ConnectionLimit, LimitScope, Sharing, Shortage};
pub(crate) use driver::{login, open_connections};
#[cfg(feature = "testing")]
pub(crate) use memory::MemoryDatabaseGuard;
pub(crate) use own_pools::{OwnPools, is_same_pool};
pub(crate) use permits::{TransactionPermit, TransactionPermits};
pub(crate) use pool::WatchedPool;
pub(crate) use transaction::{GuardedTransaction, TransactionTimeouts};
