//! Extracts the raw bytes of each incoming message, and parses them infallibly.
//!
//! The client library decodes a whole message before returning it, and doesn't expose the bytes if decoding fails.
//! Decoding fails on some valid messages, such as those that RabbitMQ has moved from another queue, and deeply nested
//! values overflow the stack. So [`wrap`] sits between the socket and the client, and makes each message look like
//! opaque data. [`Sections`] then parses that data.
//!
//! This workaround relies only on AMQP 1.0 framing. `upstream/amqp-request.md` proposes a client API that would replace it.
//!
//! [`wrap`] also lets two links share a name, which the client refuses; see [`LINK_PAIR`].

mod sections;
mod wrap;

pub(crate) use sections::{Property, Sections, text};
pub(crate) use wrap::{LINK_PAIR, Traffic, WRAP_BYTES, wrap};
