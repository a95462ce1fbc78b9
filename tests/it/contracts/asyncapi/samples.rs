//! Events and the documents that are generated for them. `tests/system/browser` gives these documents to the official parser.

use outbox_contracts::{AsyncApi, Broker};
use outbox_core::{
    HandlerError, OutboxEvent, Router,
    publish::{Outgoing, Publication, PublishError},
    testing::MemoryBroker,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

mod old {
    use super::{Deserialize, JsonSchema, OutboxEvent, Serialize};

    #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    #[outbox(name = "asyncapi-tests.parcel-sent", version = 1, ordering = none)]
    pub(super) struct ParcelSent {
        /// In kilograms.
        pub(super) weight: u32,
    }
}

/// A parcel has left the warehouse.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "asyncapi-tests.parcel-sent", version = 2, ordering = none, upcast_from = old::ParcelSent)]
pub(super) struct ParcelSent {
    /// In grams.
    weight: u32,
    size: (u32, u32, u32),
    carrier: Carrier,
    contents: Part,
    note: Option<String>,
    labels: BTreeMap<String, String>,
}

impl From<old::ParcelSent> for ParcelSent {
    fn from(old: old::ParcelSent) -> Self {
        let contents = Part { name: String::new(), parts: Vec::new() };
        let (size, carrier, labels) = ((0, 0, 0), Carrier::Own, BTreeMap::new());
        Self { weight: old.weight * 1_000, size, carrier, contents, note: None, labels }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Carrier {
    /// Our own vans.
    Own,
    Other {
        name: String,
    },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Part {
    name: String,
    parts: Vec<Part>,
}

/// Its first version has no type any more.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "asyncapi-tests.weighed", version = 2, ordering = none, upcast_json(1 = in_grams))]
pub(super) struct Weighed {
    weight: u32,
}

fn in_grams(weight: Value) -> Result<Value, &'static str> {
    if !weight.is_u64() {
        return Err("the weight isn't a number");
    }
    Ok(Value::Object([("weight".to_owned(), weight)].into_iter().collect()))
}

/// A recursive event, with an enum whose variants refer to it.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "asyncapi-tests.filter-saved", version = 1, ordering = none)]
pub(super) struct FilterSaved {
    filters: Vec<FilterSaved>,
    condition: Condition,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "op")]
enum Condition {
    And(Group),
    Or(Group),
    Always,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Group {
    conditions: Vec<Condition>,
}

pub(super) fn publication(id: &str) -> Publication<MemoryBroker> {
    Publication::new(id, MemoryBroker::default()).events("asyncapi-tests.parcel-*")
}

pub(super) fn router(publications: impl IntoIterator<Item = Publication<MemoryBroker>>) -> Router {
    publications.into_iter().fold(Router::builder(), outbox_core::RouterBuilder::publish).build().unwrap()
}

pub(super) async fn unchanged(message: Outgoing) -> Result<Outgoing, PublishError> {
    Ok(message)
}

/// Publications and handlers of every kind.
pub(super) fn document(broker: Broker) -> AsyncApi {
    let published = router([
        publication("tests.binary").to("parcels"),
        publication("tests.structured").to("parcels-structured").structured(),
        publication("tests.each").to_each(|cx| cx.event_type().to_owned()),
        publication("tests.own"),
        publication("tests.encoded").to("parcels/encoded").encode(unchanged),
        publication("tests.filters").event::<FilterSaved>().to("filters"),
    ]);
    AsyncApi::new("Tests", broker, "broker.example.com:4222")
        .publishes(&published)
        .receives("returns", &received())
}

pub(super) fn received() -> Router {
    let handle = |_: ParcelSent| async { Ok::<_, HandlerError>(()) };
    Router::builder().on("tests.handle", handle).build().unwrap()
}
