/// What holds on each store, also with `Tx`.
mod stores;

/// How a call or a search ends, and what follows.
mod ends;

/// Handlers and layers that use their step in unusual ways.
mod misuse;

/// No call ends unseen, on each database.
mod unfinished;

/// Steps whose provider can't be asked.
mod without_ask;

/// The manual's advice, with two replicas and concurrent requests.
mod replicas;
