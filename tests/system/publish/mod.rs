//! Publications, with a broker in memory. `tests/brokers` has the real ones.

mod checks;
mod publication;
mod risks;
