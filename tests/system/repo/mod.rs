//! Rules of the repository: dependencies, sizes, words.

/// Code in the README that is a copy of an example.
mod readme;
/// Checks of source files, manifests and docs.
mod tidy;
