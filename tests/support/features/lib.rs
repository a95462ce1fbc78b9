//! Enables features of dependencies, so that each command reuses what the one before it has built.
//!
//! Cargo builds a crate again, and all that depend on it, for each set of features. So the quickstart gets SeaORM with the features
//! of `cargo test`. With `--cfg whole_suite`, which `.ci/run` sets, `cargo test` gets the features of `scripts/test.sh`.
//! `scripts/same_features.sh` lists what is missing in `Cargo.toml`.
