use outbox_core::{
    Batch, Envelope, EventSet, HandlerError, OutboxEvent, Relay, RelayError, Router, RouterBuilder,
    publish::Publication,
    sensitive::{KeyRing, Sealed, SealingKey, with_keys},
    testing::{MemoryBroker, MemoryStore, TestRelay},
};
use outbox_tests::{
    events::{CustomerMoved, OrderPlaced},
    log::logged,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};
use tracing::Level;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.product-added", version = 1)]
struct Added {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.product-removed", version = 1)]
struct Removed {}

#[derive(EventSet)]
enum ProductEvent {
    Added(Added),
    Removed(Removed),
}

#[allow(clippy::unused_async)]
async fn accept<E>(_: E) -> Result<(), HandlerError> {
    Ok(())
}

fn with_remove() -> RouterBuilder {
    Router::builder().on("search.remove", accept::<Removed>)
}

fn with_both() -> RouterBuilder {
    with_remove().on("search.add", accept::<Added>)
}

/// Returns the risks for which a relay refuses a router, or else the warnings of the test kit.
async fn reported(router: RouterBuilder) -> Vec<String> {
    let router = router.build().unwrap();
    match Relay::new(MemoryStore::default(), router.clone()).pass().await {
        Err(RelayError::Risks(risks)) => risks.risks().iter().map(ToString::to_string).collect(),
        _ => TestRelay::new(MemoryStore::default(), router).drain().await.warnings,
    }
}

#[outbox_tests::test]
async fn each_setting_that_can_reorder_the_events_of_one_system_is_reported() {
    for (router, named) in [
        (with_both().independent("search.add"), "search.add (independent)"),
        (with_both().independent("*"), "search.remove (independent), search.add (independent)"),
        (with_both().independent("search.add").formerly("search.add", "old.add"), "search.add (independent)"),
        (
            with_both().rate("search.add", 1, Duration::from_secs(1)),
            "search.add (independent through `rate`)",
        ),
        (
            with_remove().on_batch("search.add", 9, accept::<Batch<Added>>),
            "search.add (independent because it takes batches)",
        ),
        (
            with_remove().on_set("search.all", accept::<ProductEvent>).independent("search.all"),
            "search.all (independent)",
        ),
    ] {
        let warnings = TestRelay::new(MemoryStore::default(), router.build().unwrap()).drain().await.warnings;
        assert_eq!(warnings.len(), 1, "{named}");
        for part in [named, "search.remove", "EventSet", r#".accept_risk("reordering:search.*")"#] {
            assert!(warnings[0].contains(part), "{warnings:?}");
        }
    }
}

#[outbox_tests::test]
async fn harmless_and_acknowledged_handlers_are_not_reported() {
    for router in [
        with_both().on("audit.record", accept::<Added>),
        with_both().independent("*").accept_risk("reordering:search.*"),
        with_both().independent("*").accept_risk("reordering:search.add"),
        with_remove().on("mail.send", accept::<Added>).independent("*"),
        with_remove().on("search.same", accept::<Removed>).independent("*"),
        with_remove().on("search.unordered", accept::<OrderPlaced>).independent("*"),
        with_remove().on("search.other-key", accept::<CustomerMoved>).independent("*"),
    ] {
        assert_eq!(reported(router).await, [""; 0]);
    }
}

#[outbox_tests::test]
async fn publications_are_grouped_by_their_destinations() {
    let added = |id| Publication::new(id, MemoryBroker::default()).event::<Added>();
    let removed = |id| Publication::new(id, MemoryBroker::default()).event::<Removed>();
    let router =
        |added, removed| Router::builder().publish(added).publish(removed).independent("search.added");
    for (router, expected) in [
        (
            router(added("search.added").to("products"), removed("shop.removed").to("products")),
            "to \"products\"",
        ),
        (
            router(added("search.added").to("products"), removed("search.removed").to("products")),
            "to \"products\"",
        ),
        (
            router(added("search.added"), removed("shop.removed").to("warnings.product-added")),
            "to \"warnings.product-added\"",
        ),
        (
            router(added("search.added").to_each(|_| "a".into()), removed("search.removed").to("a")),
            "search.*",
        ),
        (with_remove().publish(added("search.added").to("a")).independent("*"), "search.*"),
    ] {
        let warnings = reported(router).await;
        assert!(!warnings.is_empty() && warnings[0].contains(expected), "{warnings:?}");
        assert!(warnings[0].contains("search.added (independent)"), "{warnings:?}");
    }
    for router in [
        router(added("search.added").to("new"), removed("search.removed").to("old")),
        router(added("search.added"), removed("shop.both").event::<Added>()),
        router(added("search.added").to("a"), removed("shop.removed").to("a"))
            .accept_risk("publication-order:search.added"),
        Router::builder().publish(added("search.added").to("a")).publish(removed("shop.removed").to("a")),
    ] {
        assert_eq!(reported(router).await, [""; 0]);
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Party {
    Person { name: String },
    Company { name: String, tax_id: String },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.party-billed", version = 1, ordering = none)]
struct Billed {
    party: Party,
    items: HashSet<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.party-sealed", version = 1)]
struct SealedParty(Sealed<Vec<Party>>);

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.party-listed", version = 1, accept_lost_fields)]
struct Listed(Party, Sealed<Party>);

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.parties-registered", version = 1)]
struct Registered {
    parties: HashMap<String, Party>,
}

fn person() -> Party {
    Party::Person { name: "secret".into() }
}

fn company() -> Party {
    Party::Company { name: "secret".into(), tax_id: "secret".into() }
}

#[test]
fn an_event_that_loses_a_field_when_it_is_read_back_is_refused_unless_it_accepts_that() {
    with_keys(KeyRing::new(SealingKey::new("2027", &[7; 32])), || {
        let billed = |party| Envelope::new(&Billed { party, items: (0..50).collect() });
        let sealed = |parties| Envelope::new(&SealedParty(Sealed::new(parties)));
        let by_name = Envelope::new(&Registered { parties: [("secret".into(), company())].into() });
        for (refused, field) in [
            (billed(company()), "`party.tax_id`"),
            (sealed(vec![person(), company()]), "`tax_id`"),
            (by_name, "`parties.*.tax_id`"),
        ] {
            let error = refused.unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
            assert!(error.contains("`accept_lost_fields`") && !error.contains("secret"), "{error}");
        }
        billed(person()).unwrap();
        sealed(vec![person()]).unwrap();
        Envelope::new(&Listed(company(), Sealed::new(company()))).unwrap();
    });
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.tag-added", version = 1, ordering = none)]
struct Tagged {
    #[serde(deserialize_with = "lowercase")]
    #[schemars(with = "String")]
    tag: String,
    items: HashSet<u32>,
}

fn lowercase<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(String::deserialize(deserializer)?.to_lowercase())
}

#[outbox_tests::test]
async fn a_payload_that_is_read_back_with_another_value_is_stored_and_reported() {
    let router = Router::builder().on("tags.index", accept::<Tagged>).build().unwrap();
    let mut relay = TestRelay::new(MemoryStore::default(), router);
    relay.store().append(Tagged { tag: "secret".into(), items: (0..50).collect() });
    relay.drain().await.assert_no_warnings();
    relay.store().append(Tagged { tag: "Secret".into(), items: HashSet::new() });
    let drained = relay.drain().await;
    assert_eq!((drained.report.dispatched, drained.warnings.len()), (1, 1));
    let warning = &drained.warnings[0];
    assert!(warning.contains("warnings.tag-added.v1") && !warning.contains("ecret"), "{warning}");
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[expect(clippy::option_option, reason = "the subject of the test")]
struct Patch {
    plain: Option<Option<u8>>,
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schemars(with = "Option<u8>")]
    kept: Option<Option<u8>>,
    list: Option<Vec<Option<u8>>>,
}

fn present<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(json: D) -> Result<Option<T>, D::Error> {
    T::deserialize(json).map(Some)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.party-patched", version = 1)]
struct Patched(Vec<Patch>);

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "warnings.secret-patched", version = 1)]
struct SealedPatch(Sealed<Patch>);

#[outbox_tests::test]
fn a_nested_some_none_that_is_read_back_as_none_is_reported_once() {
    let kept = || Patch { kept: Some(None), list: Some(vec![None]), ..Patch::default() };
    let lost = || Patch { plain: Some(None), ..kept() };
    let log = |patches| logged(Level::WARN, || drop(Envelope::new(&Patched(patches)).unwrap()));
    assert_eq!(log(vec![Patch::default(), kept(), Patch { plain: Some(Some(1)), ..kept() }]), "");
    let warning = log(vec![kept(), lost()]);
    assert!(warning.contains("warnings.party-patched.v1") && warning.contains("`Some(None)`"), "{warning}");
    assert_eq!(log(vec![lost()]), "");

    with_keys(KeyRing::new(SealingKey::new("2027", &[7; 32])), || {
        let log =
            |patch| logged(Level::WARN, || drop(Envelope::new(&SealedPatch(Sealed::new(patch))).unwrap()));
        assert_eq!(log(kept()), "");
        assert!(log(lost()).contains("Patch has `Some(None)`"));
    });
}
