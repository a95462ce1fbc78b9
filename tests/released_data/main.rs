//! The current build opens the data of every release, and runs beside each release from table format 2 on.
//!
//! `scripts/test.sh` builds the relay of the previous release, and `scripts/checks.sh releases` those of all.

mod conversion;
mod deliveries;
mod interrupted;
mod locks;
mod owed;
mod refusals;
mod released_tables;
mod rolling;
mod schedules;
mod service;
mod tables;
mod takeover;
