//! The integration tests that `cargo test` builds, with one folder for each part of the product. `tests/system` has the others.

mod contracts;
mod event;
mod relay;
mod save;
mod settings;
mod simulation;
mod store;
mod testing;
