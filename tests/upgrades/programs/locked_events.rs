//! Events with every kind of schema. The lock files of all releases describe them, so don't change them.

#![allow(clippy::zero_sized_map_values, reason = "a map of nulls is a schema too")]

use chrono::{DateTime, NaiveDate, Utc};
use outbox_seaorm::{
    OutboxEvent,
    sensitive::{Redacted, Sealed},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    num::NonZeroU16,
};

macro_rules! payloads {
    ($($item:item)+) => { $(#[derive(Serialize, Deserialize, JsonSchema)] $item)+ };
}

payloads! {
    #[derive(OutboxEvent)]
    #[outbox(name = "locked.values-set", version = 1)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct ValuesSet {
        currency: String,
        numbers: (u8, i64, f32, NonZeroU16, u128),
        #[schemars(range(min = 1, max = 9))]
        stars: u32,
        #[schemars(length(max = 8), regex(pattern = "^[a-z]+$"))]
        short_code: String,
        formats: (uuid::Uuid, NaiveDate, IpAddr, char),
        #[serde(default = "Utc::now")]
        at: DateTime<Utc>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        corners: [Option<bool>; 4],
        tags: BTreeSet<String>,
        by_number: BTreeMap<u32, Vec<Keywords>>,
        by_colour: BTreeMap<Colour, ()>,
        anything: Value,
        card: Sealed<Keywords>,
        password: Redacted<String>,
    }

    /// Fields that are named like keywords of JSON Schema.
    struct Keywords { title: String, description: Option<String>, default: bool, required: Vec<String>, r#enum: u8 }

    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum Colour { Red, #[doc = "Listed separately."] Green, Blue }
    enum Only { #[doc = "Listed separately."] One }
    enum External { Zero, #[doc = "Listed separately."] Empty, One(Colour), Two(u8, u8), Named { only: Only } }
    #[serde(tag = "kind", rename_all = "kebab-case")]
    enum Internal { ByCard { last: u16 }, Cash, Other(Keywords) }
    #[serde(tag = "t", content = "c")]
    enum Adjacent { Text(String), Nothing, List(Vec<Colour>) }
    #[serde(untagged)]
    enum Untagged { Text(String), Number(i32), Object { inner: Option<Adjacent> } }

    #[derive(OutboxEvent)]
    #[outbox(name = "locked.choice-made", version = 1, draft)]
    struct ChoiceMade { external: Option<External>, #[serde(flatten)] internal: Internal, untagged: Vec<Untagged> }

    enum Term { Sum(Vec<Term>), Folder(Box<Folder>), Constant(i32), Unknown }
    struct Folder { size: Option<Term>, children: BTreeMap<String, Folder>, colour: Colour }

    #[derive(OutboxEvent)]
    #[outbox(name = "locked.tree-grown", version = 2, alias = "locked.tree-planted", upcast_json(1 = unchanged))]
    struct TreeGrown { term: Term, folder: Folder, earlier: Option<Box<TreeGrown>> }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of an upcast")]
fn unchanged(payload: Value) -> Result<Value, String> {
    Ok(payload)
}
