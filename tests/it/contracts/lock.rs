use super::{LockFile, Placed, differences, event, payload};
use outbox_contracts::{ContractCheck, ContractError};
use outbox_core::{DecodeError, OrderingPolicy, OutboxEvent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Payloads of different builds.
macro_rules! payloads {
    ($($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* $(,)? })+) => { $(
        #[derive(Serialize, Deserialize, JsonSchema)]
        #[allow(dead_code, reason = "some fields are only read by serde")]
        struct $name {
            $($(#[$attribute])* $field: $type),*
        }
    )+ };
}

payloads! {
    First { id: u32, note: Option<u32> }
    WithoutNote { id: u32 }
    WithOtherNote { id: u32, note: Option<String> }
    WithRemark { id: u32, remark: Option<u32> }
    WithMore { id: u32, note: Option<u32>, #[serde(default)] more: u8 }
    Unreadable { id: u32, #[serde(skip_serializing)] secret: String }
    Ignored { id: u32, #[serde(skip_deserializing)] total: u32 }
    ReadAsAnother { #[serde(default, rename(serialize = "sum"))] total: u32 }
    IgnoredInside { items: Vec<Ignored> }
}

/// Handwritten events with aliases, older versions or drafts, which `Placed` doesn't support.
macro_rules! by_hand {
    ($($ident:ident = $name:literal v $version:literal of $payload:ty $(, const $constant:ident: $type:ty = $value:expr)* $(, fn $older:pat => $reader:expr)?;)+) => { $(
        #[derive(Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        struct $ident($payload);

        impl OutboxEvent for $ident {
            const EVENT_TYPE: &'static str = $name;
            const EVENT_VERSION: u16 = $version;
            const ORDERING: OrderingPolicy = OrderingPolicy::None;
            $(const $constant: $type = $value;)*

            $(fn reader(version: u16) -> Option<outbox_core::spi::PayloadReader> {
                match version {
                    $version => outbox_core::spi::PayloadReader::itself::<Self>(),
                    $older => $reader,
                    _ => None,
                }
            })?

            fn decode(_: u16, payload: &str) -> Result<Self, DecodeError> {
                outbox_core::spi::decode_json(payload)
            }
        }
    )+ };
}

by_hand! {
    Draft = "contract-tests.order-placed" v 1 of First, const IS_DRAFT: bool = true;
    OtherDraft = "contract-tests.order-placed" v 1 of WithoutNote, const IS_DRAFT: bool = true;
    Renamed = "contract-tests.order-taken" v 1 of WithMore, const ALIASES: &'static [&'static str] = &["contract-tests.order-placed"];
    RenamedAndBroken = "contract-tests.order-taken" v 1 of WithOtherNote, const ALIASES: &'static [&'static str] = &["contract-tests.order-placed"];
    DraftWithRemark = "contract-tests.order-placed" v 1 of WithRemark, const IS_DRAFT: bool = true;
    RenamedWithRemark = "contract-tests.order-taken" v 1 of WithRemark, const ALIASES: &'static [&'static str] = &["contract-tests.order-placed"];
    RenamedWithoutNote = "contract-tests.order-taken" v 1 of WithoutNote, const ALIASES: &'static [&'static str] = &["contract-tests.order-placed"];
    RenamedAgain = "contract-tests.order-made" v 1 of WithRemark, const ALIASES: &'static [&'static str] = &["contract-tests.order-placed", "contract-tests.order-taken"];
    NotRenamed = "contract-tests.order-taken" v 1 of WithMore;
    Second = "contract-tests.order-placed" v 2 of WithOtherNote, fn 1 => outbox_core::spi::PayloadReader::itself::<Placed<First>>();
    SecondByJson = "contract-tests.order-placed" v 2 of WithOtherNote, fn 1 => outbox_core::spi::PayloadReader::functions::<Self>();
    SecondAlone = "contract-tests.order-placed" v 2 of WithOtherNote;
}

fn only_error(error: &outbox_contracts::ContractErrors) -> ContractError {
    let [only] = error.errors() else { panic!("{error}") };
    only.clone()
}

#[test]
fn a_missing_lock_file_is_an_error() {
    let lock = LockFile::new(module_path!());
    let error = lock.check(&[payload::<First>()]).unwrap_err();
    assert!(matches!(only_error(&error), ContractError::NoFile { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(&lock.0.display().to_string()) && text.contains("OUTBOX_LOCK=update"), "{text}");
}

#[test]
fn without_changes_the_lock_file_stays_as_it_is() {
    let lock = LockFile::new("silent");
    let recorded = lock.update(&[payload::<First>()]).unwrap();
    assert_eq!(recorded.recorded, ["contract-tests.order-placed.v1: new event"]);
    let text = lock.text();
    for checked in [lock.check(&[payload::<First>()]), lock.update(&[payload::<First>()])] {
        assert_eq!((checked.as_ref().unwrap().events, checked.unwrap().recorded.len()), (1, 0));
    }
    assert_eq!(lock.text(), text);
    // Nothing in it depends on the Rust code.
    for word in ["First", "contracts::", "orders.rs", "Option", "description", "$schema"] {
        assert!(!text.contains(word), "{word}: {text}");
    }
}

#[test]
fn a_lock_file_from_windows_is_read_like_the_plain_one() {
    let lock = LockFile::new("encodings");
    lock.update(&[payload::<First>()]).unwrap();
    let broken = lock.check(&[payload::<u8>()]).unwrap_err().to_string();
    for bytes in super::asyncapi::spellings::encodings(&lock.text()) {
        std::fs::write(&lock.0, bytes).unwrap();
        assert_eq!(lock.check(&[payload::<First>()]).unwrap().events, 1);
        assert_eq!(lock.check(&[payload::<u8>()]).unwrap_err().to_string(), broken);
    }
}

#[test]
fn a_compatible_change_must_be_recorded() {
    let lock = LockFile::new("additive");
    lock.update(&[payload::<First>()]).unwrap();
    let error = lock.check(&[payload::<WithMore>()]).unwrap_err();
    let ContractError::Unrecorded { event, .. } = only_error(&error) else { panic!("{error}") };
    assert_eq!(event, "contract-tests.order-placed.v1");
    lock.update(&[payload::<WithMore>()]).unwrap();
    lock.check(&[payload::<WithMore>()]).unwrap();
    assert_eq!(lock.text().matches("\"written\"").count(), 2, "both states are kept");
    // After going back, no state is kept twice, and the last one is the current one.
    lock.update(&[payload::<First>()]).unwrap();
    lock.check(&[payload::<First>()]).unwrap();
    assert_eq!(lock.text().matches("\"written\"").count(), 2);
    assert!(lock.check(&[payload::<WithMore>()]).is_err());
}

#[test]
fn rows_of_every_state_are_checked_because_compatibility_is_not_transitive() {
    let lock = LockFile::new("transitive");
    lock.update(&[payload::<First>()]).unwrap();
    lock.update(&[payload::<WithoutNote>()]).unwrap();
    // Each step is compatible, but serde can't read the first rows.
    let row = serde_json::to_string(&First { id: 1, note: Some(7) }).unwrap();
    assert!(serde_json::from_str::<WithoutNote>(&row).is_ok());
    assert!(serde_json::from_str::<WithOtherNote>(&row).is_err());
    let error = lock.update(&[payload::<WithOtherNote>()]).unwrap_err();
    assert_eq!(differences(&error), ["< type-changed note"]);
    let alone = LockFile::new("not-transitive");
    alone.update(&[payload::<WithoutNote>()]).unwrap();
    alone.update(&[payload::<WithOtherNote>()]).unwrap();
}

#[test]
fn the_error_of_an_incompatible_change_explains_it_and_suggests_a_fix() {
    let lock = LockFile::new("breaking");
    lock.update(&[payload::<First>()]).unwrap();
    let error = lock.check(&[payload::<WithOtherNote>()]).unwrap_err();
    let text = error.to_string();
    let expected = [
        "the events do not match their contract:",
        "\n  - contract-tests.order-placed.v1, declared by ",
        "(orders.rs:7), changed incompatibly:",
        "\n      [type-changed] note: integer (uint32) is written, but the reader expects string or null; this build cannot read rows that are already stored",
        "\n      [type-changed] note: string is written, but the reader expects integer (uint32) or null; the previous build cannot read rows that this build writes",
        "#[outbox(name = \"contract-tests.order-placed\", version = 2, upcast_from = …)]",
    ];
    for part in expected {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
    assert_eq!(format!("{error:?}"), text);
}

#[test]
fn an_event_that_cannot_read_its_own_rows_is_rejected() {
    let lock = LockFile::new("unreadable");
    let error = lock.update(&[payload::<Unreadable>()]).unwrap_err();
    assert_eq!(differences(&error), ["= field-not-written secret"]);
    assert!(
        error.to_string().contains("Add #[serde(default)] to fields that are not always written"),
        "{error}"
    );
    let written = serde_json::to_string(&Unreadable { id: 1, secret: "x".into() }).unwrap();
    assert!(serde_json::from_str::<Unreadable>(&written).is_err(), "serde agrees");
}

#[test]
fn a_field_that_is_stored_and_not_read_is_rejected() {
    let lock = LockFile::new("ignored");
    for (event, path) in [
        (payload::<Ignored>(), "total"),
        (payload::<ReadAsAnother>(), "sum"),
        (payload::<IgnoredInside>(), "items[].total"),
    ] {
        let error = lock.update(&[event]).unwrap_err();
        assert_eq!(differences(&error), [format!("= field-ignored {path}")]);
        assert!(error.to_string().contains("Remove #[serde(skip_deserializing)]"), "{error}");
    }
    let check = ContractCheck::new(&lock.0).with_events([payload::<Ignored>()]).update(true);
    assert_eq!(check.allow_ignored_fields().run().unwrap().events, 1);
}

#[test]
fn a_draft_may_change_until_it_is_released() {
    let lock = LockFile::new("draft");
    lock.update(&[event::<Draft>()]).unwrap();
    let error = lock.check(&[event::<OtherDraft>()]).unwrap_err();
    assert!(matches!(only_error(&error), ContractError::Unrecorded { .. }), "{error}");
    lock.update(&[event::<OtherDraft>()]).unwrap();
    lock.update(&[event::<Draft>()]).unwrap();
    assert_eq!(lock.text().matches("\"written\"").count(), 1, "only the last state of a draft is kept");
    // From its release on, the payload must stay compatible.
    lock.update(&[payload::<First>()]).unwrap();
    assert!(!lock.text().contains("draft"));
    let error = lock.update(&[event::<Draft>()]).unwrap_err();
    assert!(matches!(only_error(&error), ContractError::DraftAgain { .. }), "{error}");
    assert_eq!(differences(&lock.update(&[payload::<WithOtherNote>()]).unwrap_err()).len(), 2);
}

#[test]
fn a_renamed_optional_field_is_refused_with_both_names_and_the_ways_out() {
    let lock = LockFile::new("lock::renamed_field");
    lock.update(&[payload::<First>()]).unwrap();
    for renamed in [payload::<WithRemark>(), event::<RenamedWithRemark>()] {
        let error = only_error(&lock.update(&[renamed]).unwrap_err()).to_string();
        for part in
            ["[field-renamed] note", "`remark`", "#[serde(rename = \"note\")]", "version = 2", "twice"]
        {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn unrelated_fields_are_exchanged_in_two_updates_and_a_draft_in_one() {
    let builds = [
        vec![payload::<First>(), payload::<WithoutNote>(), payload::<WithRemark>()],
        vec![event::<Draft>(), event::<DraftWithRemark>()],
        vec![event::<Draft>(), payload::<WithRemark>()],
        vec![
            payload::<First>(),
            event::<RenamedWithoutNote>(),
            event::<RenamedWithRemark>(),
            event::<RenamedAgain>(),
        ],
    ];
    for builds in builds {
        let lock = LockFile::new("lock::exchanged_fields");
        for build in builds {
            lock.update(&[build]).unwrap();
            lock.check(&[build]).unwrap();
        }
    }
}

#[test]
fn a_draft_may_be_removed() {
    let lock = LockFile::new("removed-draft");
    lock.update(&[event::<Draft>()]).unwrap();
    assert_eq!(lock.update(&[]).unwrap().recorded, ["contract-tests.order-placed.v1: the draft was removed"]);
    assert!(!lock.text().contains("order-placed"));
}

#[test]
fn an_event_can_be_removed_only_if_it_is_retired() {
    let lock = LockFile::new("removed");
    lock.update(&[payload::<First>()]).unwrap();
    for events in [vec![], vec![event::<SecondAlone>()]] {
        let error = lock.update(&events).unwrap_err();
        assert!(matches!(only_error(&error), ContractError::EventRemoved { .. }), "{error}");
    }
    lock.rewrite(|text| text.replace("\"version\": 1,", "\"version\": 1, \"retired\": true,"));
    lock.check(&[]).unwrap();
    lock.update(&[event::<SecondAlone>()]).unwrap();
    assert!(lock.text().contains("\"retired\": true"), "an update keeps it");
}

#[test]
fn functions_may_read_a_version_without_a_type() {
    let lock = LockFile::new("functions");
    lock.update(&[payload::<First>()]).unwrap();
    lock.update(&[event::<SecondByJson>()]).unwrap();
    lock.check(&[event::<SecondByJson>()]).unwrap();
}

#[test]
fn an_upcast_cannot_be_removed() {
    let lock = LockFile::new("older");
    lock.update(&[payload::<First>(), event::<Second>()]).unwrap();
    let error = lock.update(&[payload::<First>(), event::<SecondAlone>()]).unwrap_err();
    assert!(matches!(only_error(&error), ContractError::UpcastRemoved { version: 1, .. }), "{error}");
}

#[test]
fn a_renamed_event_must_read_rows_with_its_former_name() {
    let lock = LockFile::new("renamed");
    lock.update(&[payload::<First>()]).unwrap();
    let error = lock.update(&[event::<NotRenamed>()]).unwrap_err();
    assert!(matches!(only_error(&error), ContractError::EventRemoved { .. }), "{error}");
    let error = lock.update(&[event::<RenamedAndBroken>()]).unwrap_err();
    assert_eq!(differences(&error), ["< type-changed note"]);
    lock.update(&[event::<Renamed>()]).unwrap();
    lock.check(&[event::<Renamed>()]).unwrap();
    // From now on the alias can't be removed.
    let errors = lock.check(&[event::<NotRenamed>()]).unwrap_err();
    let removed = |error: &ContractError| matches!(error, ContractError::AliasRemoved { .. });
    assert!(errors.errors().iter().any(removed), "{errors}");
}

#[test]
fn all_errors_are_reported_at_once() {
    let lock = LockFile::new("at-once");
    lock.update(&[payload::<First>(), event::<Renamed>()]).unwrap();
    let errors = lock.check(&[payload::<WithOtherNote>(), event::<RenamedAndBroken>()]).unwrap_err();
    assert_eq!(errors.errors().len(), 2, "{errors}");
}

#[test]
fn an_invalid_lock_file_is_rejected_and_not_changed() {
    let lock = LockFile::new("malformed");
    lock.update(&[payload::<First>()]).unwrap();
    let text = lock.text();
    let event = "\"name\": \"contract-tests.order-placed\"";
    for (broken, reason) in [
        ("<<<<<<< ours\n".to_owned() + &text, "line 1"),
        ("[".repeat(10_000) + &"]".repeat(10_000), "recursion limit"),
        ("format: 1\nevents: []\n".to_owned(), "its name doesn't end in `.yaml`"),
        (text.replace("\"format\": 1", "\"format\": 2"), "it has format 2, but this version supports only format 1"),
        (text.replace("\"format\": 1,", ""), "`format` is missing"),
        (text.replace("\"version\"", "\"versoin\""), "unknown field"),
        ("{\"format\": 1, \"events\": [{\"name\": \"a.b\", \"version\": 1, \"states\": []}]}".to_owned(), "a.b.v1 has no states"),
        (
            text.replace("\"events\": [", "\"events\": [{\"name\": \"contract-tests.order-placed\", \"version\": 1, \"states\": [{\"written\": true, \"readable\": true}]},"),
            "it contains contract-tests.order-placed.v1 twice",
        ),
    ] {
        assert!(text.contains(event));
        lock.rewrite(|_| broken.clone());
        let error = lock.update(&[payload::<First>()]).unwrap_err();
        let ContractError::Malformed { reason: found, .. } = only_error(&error) else { panic!("{error}") };
        assert!(found.contains(reason), "{reason}: {found}");
        assert_eq!(lock.text(), broken);
    }
}

#[test]
fn a_check_can_be_limited_to_one_crate() {
    let lock = LockFile::new("crates");
    let check = || ContractCheck::new(&lock.0).only_crate("outbox-conformance").update(true).run().unwrap();
    let events = check().events;
    assert!(events >= 5 && check().recorded.is_empty());
    let text = lock.text();
    assert!(
        text.contains("orders.order-placed") && !text.contains("router-tests."),
        "only events of the library"
    );
    let all = ContractCheck::new(&lock.0).update(true).run().unwrap();
    assert!(all.events > events);
    let error = ContractCheck::new(&lock.0).only_crate("misspelt").run().unwrap_err();
    assert!(error.to_string().contains("no event of misspelt is linked"), "{error}");
}
