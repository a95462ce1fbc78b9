//! Reads a record as a received message.

use outbox_core::consume::{Position, Received, bytes_as_text};
use rdkafka::{
    Message,
    message::{BorrowedMessage, Headers},
};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The name of the header that counts the record's headers that were dropped because their names aren't UTF-8.
const DROPPED_COUNT_HEADER: &str = "outbox-dropped-headers";

/// A topic and the number of a partition.
pub(crate) type Partition = (String, i32);

pub(crate) fn partition_name(topic: &str, number: i32) -> String {
    format!("{topic}/{number}")
}

pub(crate) fn read(message: &BorrowedMessage<'_>) -> Received {
    let mut received = Received::new(message.topic(), message.payload().unwrap_or_default());
    received.position = Some(Position {
        partition: partition_name(message.topic(), message.partition()),
        offset: u64::try_from(message.offset()).unwrap_or_default(),
    });
    received.key = message.key().map(bytes_as_text);
    if let Some(headers) = message.headers() {
        let mut dropped = 0;
        for index in 0..headers.count() {
            // The client panics on a header name that isn't UTF-8, and offers no other way to read it.
            if let Ok(header) = catch_unwind(AssertUnwindSafe(|| headers.get(index))) {
                received
                    .headers
                    .insert(header.key.to_owned(), bytes_as_text(header.value.unwrap_or_default()));
            } else {
                dropped += 1;
            }
        }
        if dropped > 0 {
            received.headers.insert(DROPPED_COUNT_HEADER.to_owned(), dropped.to_string());
        }
    }
    match message.timestamp().to_millis() {
        Some(milliseconds) => received.published(milliseconds),
        None => received,
    }
}
