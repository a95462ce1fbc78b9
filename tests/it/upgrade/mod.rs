//! The current build opens the data of every release, and works beside the later ones.

mod conversion;
mod interrupted;
mod locks;
mod owed;
mod refusals;
mod service;
mod tables;
mod takeover;
