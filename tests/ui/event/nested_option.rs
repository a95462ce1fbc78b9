use outbox_core::OutboxEvent;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(json: D) -> Result<Option<T>, D::Error> {
    T::deserialize(json).map(Some)
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "users.user-patched", version = 1)]
struct UserPatched {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    phone: Option<Option<String>>,
    // These are accepted.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schemars(with = "Option<String>")]
    email: Option<Option<String>>,
    #[serde(skip)]
    cached: Option<Option<String>>,
    tags: Option<Vec<Option<String>>>,
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "users.age-patched", version = 1)]
struct AgePatched(std::option::Option<::core::option::Option<u8>>);

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "users.field-patched", version = 1)]
enum FieldPatched {
    Age(Option<Option<u8>>),
    Phone { number: Option<Box<Option<String>>> },
    // This is accepted.
    #[serde(deserialize_with = "present")]
    #[schemars(with = "Option<String>")]
    Email(Option<Option<String>>),
}

fn main() {}
