//! The test kit for applications.

/// The clock of a `TestRelay`.
mod clock;
/// `TestRelay`, simulated crashes and assertions.
mod kit;
