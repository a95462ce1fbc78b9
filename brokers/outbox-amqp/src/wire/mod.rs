//! Gets the bytes of each message, and reads them without failing.
//!
//! The client decodes a whole message before it hands it over, and keeps its bytes if that fails. It fails on valid messages, such
//! as those that RabbitMQ has moved from another queue, and deeply nested values overflow its stack. So [`wrap`] stands between the
//! socket and the client, and makes each message look like plain data. [`Sections`] then reads that data.
//!
//! This relies only on the frames of AMQP 1.0. `docs/amqp-request.md` asks the client for a way that makes it unnecessary.

mod sections;
mod wrap;

pub(crate) use sections::{Property, Sections, text};
pub(crate) use wrap::{Traffic, WRAP_BYTES, wrap};
