//! Compares what is published with what consumers rely on.

use super::{
    schema::without_format,
    sent::{Sent, sent},
};
use crate::{compare::differences, difference::Compatibility, errors::ContractError};
use serde_json::Value;

fn readable(document: &Value) -> Vec<Sent<'_>> {
    sent(document).into_iter().flatten().collect()
}

/// Unwraps the document's schemas from their `schemaFormat` wrappers, to match what this crate generates.
pub(super) fn remove_formats(document: &mut Value) {
    let remove = |schema: &mut Value| {
        if let Ok(plain) = without_format(schema) {
            *schema = plain.clone();
        }
    };
    for (group, members) in
        document.get_mut("components").and_then(Value::as_object_mut).into_iter().flatten()
    {
        for member in members.as_object_mut().into_iter().flat_map(|members| members.values_mut()) {
            match &**group {
                "schemas" => remove(member),
                "messages" => ["payload", "headers"]
                    .into_iter()
                    .for_each(|name| member.get_mut(name).into_iter().for_each(remove)),
                _ => {}
            }
        }
    }
}

/// Copies payload schemas from the earlier AsyncAPI document `known` into `document`, for old event versions whose Rust
/// types have been deleted.
pub(super) fn keep_old_payloads(known: &Value, document: &mut Value) {
    let messages = document["components"]["messages"].as_object_mut().into_iter().flatten();
    let mut kept = Vec::new();
    for (name, message) in messages.filter(|(_, message)| message.get("payload").is_none()) {
        if let Some(payload) = known["components"]["messages"][name].get("payload") {
            message["payload"] = payload.clone();
            kept.push(name.clone());
        }
    }
    let is_kept = |schema: &str| {
        kept.iter().any(|name| {
            schema.strip_prefix(&**name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        })
    };
    let schemas = known["components"]["schemas"].as_object().into_iter().flatten();
    for (name, schema) in schemas.filter(|(name, _)| is_kept(name)) {
        document["components"]["schemas"][name] = schema.clone();
    }
}

/// Returns a document without the values of defaults that may differ in each run, such as `Utc::now()` or a random id. schemars
/// evaluates them, and doesn't mark them, so they are recognised by their form.
pub(super) fn without_computed_defaults(document: &Value) -> Value {
    /// In `properties`, "default" is the name of a field.
    fn clear(value: &mut Value, has_fields: bool) {
        for item in value.as_array_mut().into_iter().flatten() {
            clear(item, false);
        }
        for (key, member) in value.as_object_mut().into_iter().flatten() {
            if !has_fields && key == "default" && has_time_or_id(member) {
                *member = "computed".into();
            } else {
                clear(member, !has_fields && key == "properties");
            }
        }
    }
    let mut document = document.clone();
    clear(&mut document, false);
    document
}

/// Returns whether a value contains a date, a UUID, or a number as large as a Unix time.
fn has_time_or_id(value: &Value) -> bool {
    let begins_like = |text: &str, form: &str| {
        let fits =
            |(own, wanted): (u8, u8)| if wanted == b'-' { own == b'-' } else { own.is_ascii_hexdigit() };
        text.len() >= form.len() && text.bytes().zip(form.bytes()).all(fits)
    };
    match value {
        Value::String(text) => begins_like(text, "0000-00-00") || begins_like(text, "00000000-0000-0000-"),
        Value::Number(number) => number.as_f64().is_some_and(|number| number >= 1e9),
        Value::Array(items) => items.iter().any(has_time_or_id),
        Value::Object(members) => members.values().any(has_time_or_id),
        Value::Null | Value::Bool(_) => false,
    }
}

/// Returns the changes in `document` that break consumers of the earlier document `known`.
pub(super) fn compare(known: &Value, document: &Value) -> Vec<ContractError> {
    let current = readable(document);
    let mut errors = Vec::new();
    for known in readable(known) {
        let event = known.event.clone();
        let channel = known.describe_channel();
        let Some(now) = current.iter().find(|now| now.is_same(&known)) else {
            errors.push(ContractError::NotPublished { event, channel });
            continue;
        };
        let (now, known) = match now.payload().zip(known.payload()) {
            Some((Ok(now), Ok(known))) => (now, known),
            Some((Err(reason), _) | (_, Err(reason))) => {
                errors.push(ContractError::Unchecked { event, reason });
                continue;
            }
            None => continue,
        };
        let differences = differences(&now, &known, Compatibility::Published);
        if !differences.is_empty() {
            errors.push(ContractError::BreaksConsumers { event, channel, differences });
        }
    }
    errors
}

/// Describes each compatible change from the earlier AsyncAPI document `known` to `document`.
pub(super) fn changes(known: &Value, document: &Value) -> Vec<String> {
    let before = readable(known);
    let mut changes = Vec::new();
    for now in readable(document) {
        match before.iter().find(|before| before.is_same(&now)) {
            Some(before) if before.payload() != now.payload() => {
                changes.push(format!("the payload of {} changed compatibly", now.event));
            }
            Some(_) => {}
            None if before
                .iter()
                .any(|before| before.event.name == now.event.name && before.event < now.event) =>
            {
                changes.push(format!(
                    "{} is new; consumers that read only older versions can't handle it, so deploy those that can first",
                    now.event
                ));
            }
            None => changes.push(format!("{} is sent to {}", now.event, now.describe_channel())),
        }
    }
    if changes.is_empty() {
        changes.push("descriptions, received events or settings changed".to_owned());
    }
    changes
}
