//! Events on each save of an entity: what the code of `#[on_save]` calls.
//!
//! `order.insert(&db)` goes through these steps:
//!
//! 1. `methods::call` begins a transaction or a savepoint, with the code that also saves aggregates;
//! 2. `row::insert` writes the row through SeaORM;
//! 3. `change::events_of` passes the [`Change`] to the application's function, and collects the events that it raises;
//! 4. `change::store_events` inserts them, with `save::insert`;
//! 5. `methods::call` commits, and wakes the relays of this process.
//!
//! | module | caller |
//! | --- | --- |
//! | `methods` | the methods that hide SeaORM's, and begin a transaction |
//! | `hooks` | SeaORM's hooks, which are all that generic code and the links of a nested save reach |
//! | `links` | SeaORM's nested saves and deletes, for tables of links |
//! | `mock` | both of the first two, on a `MockDatabase` |
//! | `bulk` | the application, for many rows |
//!
//! `row` writes a row for them, and `change` stores its events. `notes` carries a row from one hook to the next.
//! `registered` lists the entities of the process. In tests, `journal` records each save, and `watch` finds the other writes.

mod bulk;
mod change;
pub mod hooks;
#[cfg(feature = "testing")]
pub(super) mod journal;
pub mod links;
pub mod methods;
pub mod mock;
mod notes;
pub mod refused;
mod registered;
mod row;
#[cfg(feature = "testing")]
pub(crate) mod watch;

pub use bulk::{DeleteWithEvents, InsertWithEvents, UpdateWithEvents, WithEvents, WithoutEvents};
pub use change::{Change, OnSaveEntity, OwnHooks};
pub use registered::{Registered, RegisteredAggregate};
pub(crate) use registered::{duplicate_names, table_risks};
