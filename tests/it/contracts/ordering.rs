use super::{LockFile, event};
use outbox_core::{Envelope, OutboxEvent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

macro_rules! events {
    ($($item:item)+) => { $(#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)] $item)+ };
}

events! {
    #[outbox(name = "keyed.by-order", version = 1, ordering = key(order_id))]
    struct ByOrder { order_id: u32 }

    #[outbox(name = "keyed.by-order", version = 2, ordering = key(number), upcast_json(1 = unchanged))]
    struct NextVersion { number: u32 }

    #[outbox(name = "keyed.by-id", version = 1, ordering = key(id))]
    struct ById { #[serde(rename = "order_id")] id: u32 }

    #[outbox(name = "keyed.by-alias", version = 1, ordering = key(id), alias = "keyed.former")]
    struct WithAlias { #[serde(rename = "order_id")] id: u32 }

    #[outbox(name = "keyed.by-aggregate", version = 1)]
    struct ByAggregate { order_id: u32 }

    #[outbox(name = "keyed.unordered", version = 1, ordering = none)]
    struct Unordered { order_id: u32 }

    #[outbox(name = "keyed.draft", version = 1, ordering = key(order_id), draft)]
    struct Draft { order_id: u32 }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of an upcast")]
fn unchanged(payload: Value) -> Result<Value, String> {
    Ok(payload)
}

/// Returns the lock file of a build that declared the event `name` like `E`. Types can't change while a test runs.
fn recorded<E: OutboxEvent>(test: &str, name: &str) -> LockFile {
    let lock = LockFile::new(test);
    lock.update(&[event::<E>()]).unwrap();
    lock.rewrite(|text| text.replace(E::EVENT_TYPE, name));
    lock
}

fn delete_ordering(lock: &LockFile) {
    lock.rewrite(|text| text.lines().filter(|line| !line.contains("\"ordering\"")).collect());
}

#[test]
fn a_renamed_key_field_is_refused_although_the_payload_is_the_same() {
    let (old, new) =
        (Envelope::new(&ByOrder { order_id: 7 }).unwrap(), Envelope::new(&ById { id: 7 }).unwrap());
    assert!(old.payload == new.payload && old.ordering_key != new.ordering_key);

    for (name, renamed) in [
        ("keyed.by-id", event::<ById>()),
        ("keyed.former", event::<WithAlias>()),
        ("keyed.by-order", event::<NextVersion>()),
    ] {
        let lock = recorded::<ByOrder>("renamed-key", name);
        let text = lock.text();
        let error = lock.update(&[renamed]).unwrap_err().to_string();
        assert!(error.contains(&format!("{name}.v1")) && error.contains("key(order_id)"), "{error}");
        assert_eq!(lock.text(), text);
        // The remedy that the error names.
        delete_ordering(&lock);
        lock.update(&[renamed]).unwrap();
        lock.check(&[renamed]).unwrap();
    }
}

#[test]
fn an_accepted_key_of_a_new_version_passes_alongside_the_old_version() {
    let lock = recorded::<ByOrder>("both-keys", "keyed.by-order");
    let both = [event::<ByOrder>(), event::<NextVersion>()];
    lock.update(&both).unwrap_err();
    delete_ordering(&lock);
    lock.update(&both).unwrap();
    lock.check(&both).unwrap();
}

#[test]
fn another_kind_of_ordering_is_refused_unless_the_event_was_unordered_or_a_draft() {
    recorded::<ByAggregate>("kinds", "keyed.by-id").update(&[event::<ById>()]).unwrap_err();
    recorded::<ByOrder>("kinds", "keyed.by-aggregate").update(&[event::<ByAggregate>()]).unwrap_err();
    recorded::<ByOrder>("kinds", "keyed.unordered").update(&[event::<Unordered>()]).unwrap_err();
    for lock in
        [recorded::<Unordered>("unordered", "keyed.by-id"), recorded::<Draft>("draft-key", "keyed.by-id")]
    {
        lock.check(&[event::<ById>()]).unwrap_err();
        lock.update(&[event::<ById>()]).unwrap();
        assert!(lock.text().contains("key(id)"));
    }
}

#[test]
fn an_entry_without_an_ordering_passes_and_the_next_update_records_it() {
    let lock = recorded::<ByOrder>("no-ordering", "keyed.by-order");
    delete_ordering(&lock);
    lock.check(&[event::<ByOrder>()]).unwrap();
    assert!(!lock.text().contains("key(order_id)"));
    lock.update(&[event::<ByOrder>()]).unwrap();
    assert!(lock.text().contains(r#""ordering": "key(order_id)""#), "{}", lock.text());
}
