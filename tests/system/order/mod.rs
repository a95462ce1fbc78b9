//! Events of one key are delivered in the order in which they were committed.

/// The oldest row is claimed first.
mod arrivals;

/// Order within a key, with several relays, crashes, failures and replays.
mod delivery;

/// The protocol of ordered claims, in every interleaving of its steps.
mod protocol;
