/// What holds on each store, also with `Tx`.
mod stores;

/// How a call or a search ends, and what follows.
mod ends;

/// Handlers and layers that use their step in unusual ways.
mod misuse;
