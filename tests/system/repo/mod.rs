//! Rules of the repository: dependencies, sizes, words.

/// The requirements of the published crates on other crates.
mod dependencies;
/// Code in the README that is a copy of an example.
mod readme;
/// Checks of source files, manifests and docs.
mod tidy;
