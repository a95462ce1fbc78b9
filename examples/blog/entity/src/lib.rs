//! The entities of the blog. sea-orm-cli writes `generated`.

pub mod events;
mod generated;

pub use generated::*;
