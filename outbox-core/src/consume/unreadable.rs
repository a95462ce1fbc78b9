//! Messages that can't be read as events.
//!
//! They are stored as an event of their own, whose handler tries to read them again and fails. So they become dead
//! letters with their bytes, and the partition goes on. After a corrected version is deployed, a replay reads them.
//!
//! Consumers that share tables all claim that event, but each has its own way to read messages. So a consumer passes the
//! message of another one on, as an event that only the other one claims.
//!
//! The unreadable messages of one key share an ordering key, which no readable message has. The first is
//! a dead letter and the others wait behind it, because a replay keeps no order with other rows. Even their own consumer passes them on:
//! if it stored the event directly, that would overtake the messages that another consumer has passed on.

use super::{
    FormatError, Position, PositionChange, Received, format::Reader, handled::handled_names, received::id_of,
    store::InboundStore, text::fitted, unhandled::Admission,
};
use crate::{
    clock::wall_time,
    event::{EventInfo, EventName, MAX_ORDERING_KEY_BYTES, UNREADABLE_MESSAGE},
    handler::{Call, ErasedHandler, HandlerError, MessageContext},
    observe::{Observed, Observers},
    raise::Envelope,
    router::Router,
    store::StoreError,
    wake::wake_relays_of,
};
use chrono::SubsecRound;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_64;

/// The header that names the subscription that received an unreadable message. Rows from older versions lack the
/// header, so any consumer may try to parse those rows again.
const SUBSCRIPTION: &str = "subscription";

/// The header that marks the copy of an unreadable message which an operator has replayed.
const REPLAYED: &str = "outbox-replayed";

/// The maximum number of headers that are stored of an oversized message.
const KEPT_HEADERS: usize = 32;
/// The maximum stored length of the topic, the key, and each header name and value of an oversized message.
const KEPT_BYTES: usize = 256;

/// The stored summary of a message that is too large for a row. It has no `payload` member, so no version can
/// mistake it for an empty message.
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

/// Builds the row for an unreadable message. It contains the whole message, or a summary if that needs more
/// than `limit` bytes.
pub(super) fn envelope(message: &Received, subscription: &str, limit: usize) -> Envelope {
    // The id must differ from the event's id, because the event is stored too once the message can be read.
    let id = id_of(&["unreadable", subscription, &message.derived_id().to_string()]);
    let whole = (message.size() <= limit).then(|| serde_json::to_string(message).ok()).flatten();
    let whole = whole.filter(|text| text.len() <= limit);
    // A summary can never be read, so nothing waits for it.
    let key = whole.as_ref().and_then(|_| message.partition_key());
    let payload = whole.unwrap_or_else(|| serde_json::json!(Oversized::of(message, limit)).to_string());
    let event = UNREADABLE_MESSAGE.event_name();
    let mut envelope = Envelope::stored(id, event.name.into_owned(), event.version, payload);
    envelope.occurred_at = message.published_at.unwrap_or_else(wall_time).trunc_subsecs(6);
    envelope.ordering_key =
        key.map(|key| fitted(&format!("outbox.unreadable/{subscription}/{key}"), MAX_ORDERING_KEY_BYTES));
    envelope.with_header(SUBSCRIPTION, subscription)
}

/// Returns the event name for stored unparsable messages that only the consumer of `subscription` claims. Other
/// consumers on the same tables use the name to pass such a message to that consumer.
pub(super) fn event_of(subscription: &str) -> EventName {
    let hash = xxh3_64(subscription.as_bytes());
    EventName::stored(format!("{}-of-{hash:016x}", UNREADABLE_MESSAGE.event_type), 1)
}

/// Copies the row of an unreadable message, under an event name that only the consumer of `subscription`
/// claims.
fn forwarded(cx: &MessageContext, subscription: &str) -> Envelope {
    let mut row = cx.row().envelope.clone();
    let event = event_of(subscription);
    row.message_id = id_of(&["passed on", &cx.message_id().to_string()]);
    // With the same key, the copy would wait for later messages that are still unreadable.
    row.ordering_key =
        row.ordering_key.map(|key| fitted(&format!("passed-on.{key}"), MAX_ORDERING_KEY_BYTES));
    row.event_type = event.name;
    row.event_version = event.version;
    if cx.row().replay > 0 {
        row = row.with_header(REPLAYED, "true");
    }
    row.with_causation_id(cx.message_id())
}

/// Parses the original message from the payload of an unreadable message's row.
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

/// The handler that tries again to parse stored unreadable messages, and stores the resulting events.
pub(super) struct Rereader<S> {
    subscription: String,
    store: S,
    reader: Reader,
    admission: Arc<Admission>,
    observers: Observers,
}

impl<S: InboundStore + Clone> Rereader<S> {
    pub(super) fn new(
        subscription: &str,
        store: S,
        reader: Reader,
        admission: Arc<Admission>,
        observers: Observers,
    ) -> Self {
        Self { subscription: subscription.to_owned(), store, reader, admission, observers }
    }

    pub(super) fn add_to(self, router: Router) -> Router {
        // A router needs `'static` names. This leaks one name each time a consumer starts.
        let own = EventInfo::untyped(event_of(&self.subscription).name.into_owned().leak());
        let shared = Arc::new(self);
        let router = router.with_untyped("outbox.read-message", UNREADABLE_MESSAGE, shared.clone().handler());
        router.with_untyped("outbox.read-own-message", own, shared.handler())
    }

    fn handler(self: Arc<Self>) -> Box<ErasedHandler> {
        Box::new(move |call: &Call| {
            let this = self.clone();
            let cx = call.context();
            if let Some(other) = cx.header(SUBSCRIPTION).filter(|name| *name != self.subscription) {
                return Ok(Box::pin(this.pass_on(forwarded(cx, other))));
            }
            let mut message = stored_message(cx.payload()).map_err(HandlerError::terminal)?;
            // With a replay, an operator asks for the message although it may be a repeat.
            message.redelivered &= cx.row().replay == 0 && cx.header(REPLAYED).is_none();
            if !message.redelivered && message.id_without_position().is_none() {
                // If this call is repeated, it must derive the same id.
                message
                    .position
                    .get_or_insert(Position { partition: cx.message_id().to_string(), offset: 0 });
            }
            let event = (self.reader)(&message).map_err(HandlerError::terminal)?;
            let row = &cx.row().envelope;
            if row.ordering_key.is_some() && row.event_type == UNREADABLE_MESSAGE.event_type {
                return Ok(Box::pin(this.pass_on(forwarded(cx, &self.subscription))));
            }
            Ok(Box::pin(async move {
                let Some(event) = event else { return Ok(()) };
                Ok(this.store_event(event).await?)
            }))
        })
    }

    async fn pass_on(self: Arc<Self>, row: Envelope) -> Result<(), HandlerError> {
        Ok(self.store(row).await.map(drop)?)
    }

    async fn store_event(&self, event: Envelope) -> Result<(), StoreError> {
        let subscription = &*self.subscription;
        let relays = if self.admission.needs_relays(&event) {
            Some(handled_names(&self.store.control().await?))
        } else {
            None
        };
        let Some(event) = self.admission.admit(subscription, event, relays.as_ref()) else {
            self.observers.notify(&Observed::Discarded { subscription, duplicates: 0, ignored: 1 });
            return Ok(());
        };
        let is_unhandled = event.is_unhandled();
        let is_new = self.store(event).await?;
        if is_unhandled {
            self.observers.notify(&Observed::Received {
                subscription,
                stored: 0,
                skipped: 1,
                took: Duration::ZERO,
            });
        } else if !is_new {
            self.observers.notify(&Observed::Discarded { subscription, duplicates: 1, ignored: 0 });
        }
        Ok(())
    }

    /// Stores a row, and returns whether it is new.
    async fn store(&self, row: Envelope) -> Result<bool, StoreError> {
        let new = self.store.store_received(&self.subscription, &[row], &PositionChange::default()).await?;
        wake_relays_of(self.store.outbox_name().as_ref());
        Ok(new != Some(0))
    }
}
