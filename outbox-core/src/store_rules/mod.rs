//! The effect of each store operation on one row, as pure functions. They serve stores that read a whole row, change it
//! and write it back: the in-memory store and MongoDB. The SQL stores implement the same rules in their statements.

mod actions;
mod changes;
mod history;
mod lists;
mod signals;
mod states;

pub use crate::clock::{after, before};
pub use actions::*;
pub use changes::*;
pub use history::HistoryEntry;
pub use lists::*;
pub use signals::*;
pub use states::*;
