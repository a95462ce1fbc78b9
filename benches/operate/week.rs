//! The rows of a week, and the service that they belong to.
//!
//! Rows are numbered from 1 and evenly spread over [`SECONDS`]. The first three quarters are delivered events of orders, four for
//! each. In the last quarter, a bad deploy has left 19 % of all rows as dead letters.

use outbox_core::{
    HandlerError, OutboxEvent, Router, SetupRisk,
    publish::{Outgoing, Publication, PublishError, Publisher},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A little less than the retention, so that the relay has nothing to purge.
pub(crate) const SECONDS: u32 = 160 * 3_600;
pub(crate) const TENANTS: u32 = 7;
pub(crate) const ERROR: &str = "no answer within 30 s";
pub(crate) const PAYLOAD: &str =
    r#"{"note":"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567"}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowState {
    Dispatched,
    Dead,
    /// It has failed, and is due tomorrow.
    Retrying,
    /// It waits behind the dead letter that is [`BLOCKED_AFTER`] rows older.
    Blocked,
}

pub(crate) const BLOCKED_AFTER: u32 = 88;

/// The aggregate, event and state of each hundred rows of the last quarter. The older rows are like the last entry.
pub(crate) const KINDS: [(Range<u32>, &str, &str, RowState); 9] = [
    (0..40, "invoice", "week.invoice-due", RowState::Dead),
    (40..60, "mail", "week.mail-due", RowState::Dead),
    (60..68, "sms", "week.sms-due", RowState::Dead),
    (68..76, "push", "week.push-due", RowState::Dead),
    (76..80, "stock", "week.stock-changed", RowState::Retrying),
    (80..84, "price", "week.price-changed", RowState::Retrying),
    (84..88, "reminder", "week.reminder-due", RowState::Retrying),
    (BLOCKED_AFTER..92, "invoice", "week.invoice-due", RowState::Blocked),
    (92..100, "order", "week.order-placed", RowState::Dispatched),
];

impl RowState {
    pub(crate) fn status(self) -> &'static str {
        match self {
            Self::Dispatched => "dispatched",
            Self::Dead => "dead",
            _ => "pending",
        }
    }

    pub(crate) fn has_failed(self) -> bool {
        matches!(self, Self::Dead | Self::Retrying)
    }

    pub(crate) fn is_postponed(self) -> bool {
        self == Self::Retrying
    }
}

struct NoBroker;

impl Publisher for NoBroker {
    async fn publish(&self, _: Outgoing) -> Result<(), PublishError> {
        Ok(())
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

macro_rules! events {
    ($($event:ident $name:literal $handler:literal,)*) => {
        $(
            #[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
            #[outbox(name = $name, version = 1)]
            struct $event {
                note: String,
            }
        )*

        /// Returns the service's handlers. Orders also have a second handler and a publication.
        pub(crate) fn router() -> Router {
            async fn nothing<E>(_: E) -> Result<(), HandlerError> {
                Ok(())
            }
            let router = Router::builder()$(.on($handler, nothing::<$event>))*;
            let router = router.on("week.index", nothing::<OrderPlaced>);
            router.publish(Publication::new("week.broker", NoBroker).event::<OrderPlaced>()).build().expect("a router")
        }
    };
}

events! {
    InvoiceDue "week.invoice-due" "week.invoice",
    MailDue "week.mail-due" "week.letter",
    SmsDue "week.sms-due" "week.sms",
    PushDue "week.push-due" "week.push",
    StockChanged "week.stock-changed" "week.stock",
    PriceChanged "week.price-changed" "week.price",
    ReminderDue "week.reminder-due" "week.reminder",
    OrderPlaced "week.order-placed" "week.mail",
}
