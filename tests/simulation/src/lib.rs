//! A seeded simulation of relays, consumers and operators on virtual time. `tests/simulation/README.md` describes it.
//!
//! A seed chooses a [`Scenario`]. [`run`] plays it with the product's own code and records a history, which a checker
//! judges. [`shrink`] reduces a scenario that fails.

mod actor;
mod catch_ups;
mod checker;
mod database;
#[cfg(test)]
mod direct_calls;
mod events;
mod faulty_store;
mod generate;
mod handlers;
mod history;
mod one_trouble;
mod operator;
mod process_operator;
mod processes;
mod run;
mod scenario;
mod shrink;
mod stage;
mod stall;
mod tables;
#[cfg(test)]
mod tests;
mod transaction;

pub use checker::{Broken, Violation};
pub use database::Database;
pub use run::{Report, run, run_on};
pub use scenario::{Scenario, Side};
pub use shrink::shrink;
pub use stage::Detail;
