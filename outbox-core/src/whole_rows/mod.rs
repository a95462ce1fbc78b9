//! What the operations of a store do with one row, as pure functions. They are for stores that read a whole row, change it and
//! write it back: that in memory, and that on MongoDB. The SQL stores have the same rules in their statements.

mod actions;
mod changes;
mod history;
mod lists;
mod signals;
mod states;

pub use actions::*;
pub use changes::*;
pub use history::HistoryEntry;
pub use lists::*;
pub use signals::*;
pub use states::*;
