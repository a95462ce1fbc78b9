//! Gives the dependencies of `cargo test` the features that Loco, MongoDB and the clients of brokers enable in them.
//!
//! Cargo builds a crate again, and all that depend on it, for each set of features. With one set, `scripts/test.sh` reuses what
//! `cargo test` has built. `scripts/same_features.sh` lists what is missing in `Cargo.toml`.
