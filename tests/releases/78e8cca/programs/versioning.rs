//! Events change, and stored rows stay readable: today's handler receives events that older versions have stored. A
//! test rejects a change that would make stored events unreadable.
//!
//! ```text
//! cargo run --example versioning -p outbox-examples
//! ```

use outbox_contracts::{ContractCheck, ContractError};
use outbox_seaorm::{
    Envelope, HandlerError, MessageContext, MessageId, Outbox, OutboxEvent, StartOptions, State, append,
    handler, migrate,
};
use schemars::JsonSchema;
use sea_orm::{Database, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    error::Error,
    fs, process,
    sync::{Arc, Mutex},
};

/// Today's event. `upcast_from` converts stored events of version 2, `alias` is a former name.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 3, ordering = none, upcast_from = old::OrderPlacedV2)]
#[outbox(alias = "shop.order-placed")]
struct OrderPlaced {
    order_id: i32,
    total_cents: i64,
    currency: String,
}

impl From<old::OrderPlacedV2> for OrderPlaced {
    fn from(v2: old::OrderPlacedV2) -> Self {
        Self { order_id: v2.order_id, total_cents: v2.total_cents, currency: "EUR".to_owned() }
    }
}

/// Older versions. They can be private, and can be deleted when no stored row needs them any more.
mod old {
    use super::{Deserialize, JsonSchema, OutboxEvent, Serialize, Value};

    /// The Rust type of version 1 is deleted already, so a function converts its JSON.
    #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    #[outbox(name = "orders.order-placed", version = 2, ordering = none, upcast_json(1 = total_in_cents))]
    pub(super) struct OrderPlacedV2 {
        pub(super) order_id: i32,
        pub(super) total_cents: i64,
    }

    /// `{"order_id": 7, "total": "12.50"}` → `{"order_id": 7, "total_cents": 1250}`.
    fn total_in_cents(mut payload: Value) -> Result<Value, &'static str> {
        let digits = payload["total"].as_str().ok_or("`total` isn't a string")?.replace('.', "");
        let cents: i64 = digits.parse().map_err(|_| "`total` isn't an amount")?;
        payload["total_cents"] = cents.into();
        Ok(payload)
    }
}

type Totals = Arc<Mutex<Vec<i64>>>;

/// Handles the newest version only.
#[handler(id = "accounts.book-order")]
async fn book(
    event: OrderPlaced,
    State(totals): State<Totals>,
    cx: &MessageContext,
) -> Result<(), HandlerError> {
    let OrderPlaced { order_id, total_cents, currency } = event;
    println!(
        "   booked {total_cents} {currency} for order {order_id}, stored as version {}",
        cx.stored_as().version
    );
    totals.lock().expect("not poisoned").push(total_cents);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    migrate(&db).await?;

    println!("1. Older versions of the program have stored these events:");
    let tx = db.begin().await?;
    store(&tx, "shop.order-placed", 1, r#"{"order_id":1,"total":"12.50"}"#).await?;
    store(&tx, "orders.order-placed", 1, r#"{"order_id":2,"total":"7.00"}"#).await?;
    store(&tx, "orders.order-placed", 2, r#"{"order_id":3,"total_cents":990}"#).await?;
    store(&tx, "orders.order-placed", 1, r#"{"order_id":4,"total":"a lot"}"#).await?;
    append(&tx, OrderPlaced { order_id: 5, total_cents: 100, currency: "USD".to_owned() }).await?;
    tx.commit().await?;

    println!(
        "2. Today's handler receives all of them. An event that can't be converted is kept as a dead letter."
    );
    let totals = Totals::default();
    let options = StartOptions::new().state(totals.clone()).on_dead_letter(|letter| println!("   {letter}"));
    // This relay ends when nothing is left to do. A service calls `start` instead.
    let drained = options.test_relay(&db).await?.drain().await;
    assert_eq!((drained.report.dispatched, drained.report.dead), (4, 1));
    let mut totals = totals.lock().expect("not poisoned").clone();
    totals.sort_unstable();
    assert_eq!(totals, [100, 700, 990, 1250]);

    println!("3. The contract check records the payloads in a lock file.");
    // In your project: `outbox_contracts::check("events.lock.json")` in a test.
    let lock = std::env::temp_dir().join(format!("outbox-versioning-{}.lock.json", process::id()));
    let report = ContractCheck::new(&lock).update(true).run()?;
    println!("   recorded: {}", report.recorded.join(", "));

    println!("4. `currency_code` is renamed to `currency` without a new version. The check fails:");
    // A program can't rename its own field, so the example changes the recorded name. The effect is the same.
    fs::write(&lock, fs::read_to_string(&lock)?.replace("\"currency\"", "\"currency_code\""))?;
    let result = ContractCheck::new(&lock).update(true).run();
    fs::remove_file(&lock)?;
    let errors = result.err().ok_or("the check has missed the change")?;
    println!("{errors}");
    let rules = errors.errors().iter().flat_map(ContractError::differences).map(|difference| difference.rule);
    assert_eq!(rules.collect::<Vec<_>>(), ["required-field-added", "field-removed"]);
    Ok(())
}

/// Stores a row as an older version of the program did.
async fn store(
    tx: &DatabaseTransaction,
    name: &str,
    version: u16,
    payload: &str,
) -> Result<(), Box<dyn Error>> {
    println!("   {name}.v{version}: {payload}");
    let row = Envelope::stored(MessageId::new(), name.to_owned(), version, payload.to_owned());
    Outbox::new().append_envelopes(tx, &[row]).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs() {
        super::main().unwrap();
    }
}
