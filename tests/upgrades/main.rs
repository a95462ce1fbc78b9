//! The current build opens the data of every release, and runs alongside the last one, whose relay `scripts/test.sh` builds.

mod backfills;
mod conversion;
mod deliveries;
mod history;
mod interrupted;
mod lock_files;
#[path = "programs/locked_events.rs"]
mod locked_events;
mod locks;
mod owed;
mod refusals;
mod released_tables;
mod rolling;
mod schedules;
mod service;
mod steps;
mod tables;
mod takeover;
