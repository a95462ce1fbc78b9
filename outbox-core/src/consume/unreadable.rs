//! Messages that can't be read as events.
//!
//! They are stored as an event of their own, whose handler tries to read them again and fails. So they become dead
//! letters with their bytes, and the partition goes on. After a corrected version is deployed, a replay reads them.

use super::{
    FormatError, Position, PositionChange, Received, format, receiver::Reader, store::InboundStore,
    text::fitted,
};
use crate::{
    event::UNREADABLE_MESSAGE,
    handler::{Call, ErasedHandler, HandlerError},
    raise::Envelope,
    router::Router,
    wake::wake_relays,
};
use chrono::{SubsecRound, Utc};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How much of its headers and key a message keeps that is too large.
const KEPT_HEADERS: usize = 32;
const KEPT_BYTES: usize = 256;

/// A message that is too large to be stored. It has no member `payload`, so no version can mistake it for an empty message.
#[derive(Serialize, Deserialize)]
struct Oversized {
    topic: String,
    position: Option<Position>,
    key: Option<String>,
    headers: BTreeMap<String, String>,
    bytes: usize,
    limit: usize,
}

impl Oversized {
    fn of(message: &Received, limit: usize) -> Self {
        let short = |text: &String| fitted(text, KEPT_BYTES);
        let headers = message.headers.iter().take(KEPT_HEADERS);
        Self {
            topic: short(&message.topic),
            position: message.position.clone(),
            key: message.key.as_ref().map(short),
            headers: headers.map(|(name, value)| (short(name), short(value))).collect(),
            bytes: message.size(),
            limit,
        }
    }
}

/// The row of an unreadable message. It has the whole message, unless that needs more than `limit` bytes.
pub(super) fn envelope(message: &Received, limit: usize) -> Envelope {
    // Another id than that of the event, which is stored when the message can be read.
    let id = format::id_of(&["unreadable", &message.derived_id().to_string()]);
    let whole = (message.size() <= limit).then(|| serde_json::to_string(message).ok()).flatten();
    let payload = whole
        .filter(|text| text.len() <= limit)
        .unwrap_or_else(|| serde_json::json!(Oversized::of(message, limit)).to_string());
    let event = UNREADABLE_MESSAGE.event_name();
    let mut envelope = Envelope::stored(id, event.name.into_owned(), event.version, payload);
    envelope.occurred_at = message.published_at.unwrap_or_else(Utc::now).trunc_subsecs(6);
    envelope
}

/// The message in a row.
fn stored_message(row: &str) -> Result<Received, FormatError> {
    const REMEDY: &str = "let the producer send it again, and skip this dead letter";
    let Ok(message) = serde_json::from_str::<Received>(row) else {
        return Err(FormatError::new(match serde_json::from_str(row) {
            Ok(Oversized { bytes, limit, .. }) => format!(
                "the message has {bytes} bytes and doesn't fit into a row of {limit}, so its payload isn't stored; raise \
                 `Consumer::max_message_bytes` (on MySQL also `max_allowed_packet`), {REMEDY}"
            ),
            Err(_) => "its row isn't a stored message".to_owned(),
        }));
    };
    // Older versions mark a payload that they have left out with this header.
    if message.payload.is_empty() && message.headers.contains_key("outbox-payload") {
        return Err(FormatError::new(format!("its payload was too large to be stored; {REMEDY}")));
    }
    Ok(message)
}

/// Adds the handler of unreadable messages.
pub(super) fn with_handler<S: InboundStore>(
    router: Router,
    subscription: String,
    store: S,
    reader: Reader,
) -> Router {
    let run: Box<ErasedHandler> = Box::new(move |call: &Call| {
        let message = stored_message(call.context().payload()).map_err(HandlerError::terminal)?;
        let event = reader(&message).map_err(HandlerError::terminal)?;
        let (store, subscription) = (store.clone(), subscription.clone());
        Ok(Box::pin(async move {
            store.store_received(&subscription, event.as_slice(), &PositionChange::default()).await?;
            wake_relays();
            Ok(())
        }))
    });
    router.with_untyped("outbox.read-message", UNREADABLE_MESSAGE, run)
}
