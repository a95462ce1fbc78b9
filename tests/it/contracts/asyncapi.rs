mod by_hand;
mod samples;
/// Documents as other tools and people write them.
pub(super) mod spellings;

use super::differences;
use outbox_contracts::{AsyncApi, Broker, ContractError, ContractErrors, check_received};
use outbox_core::{HandlerError, Router, publish::Publication, testing::MemoryBroker};
use samples::{FilterSaved, Weighed, document, publication, received, router, unchanged};
use serde_json::{Value, json};
use std::{assert_matches, collections::BTreeSet, fs, path::PathBuf};

/// A file of its own, which doesn't exist.
fn file(test: &str) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("asyncapi-{test}.json"));
    drop(fs::remove_file(&path));
    path
}

/// A document of one publication, written to a file and changed.
fn published(test: &str, change: impl FnOnce(&mut Value)) -> (AsyncApi, PathBuf) {
    let document = AsyncApi::new("Shop", Broker::Nats, "nats.example.com:4222")
        .publishes(&router([publication("tests.parcels").to("parcels")]))
        .update(false);
    let (path, mut json) = (file(test), document.to_json());
    change(&mut json);
    fs::write(&path, json.to_string()).unwrap();
    (document, path)
}

const MESSAGE: &str = "asyncapi-tests.parcel-sent.v2";

fn payload(document: &mut Value) -> &mut Value {
    &mut document["components"]["messages"][MESSAGE]["payload"]
}

fn only_error(result: Result<(), ContractErrors>) -> ContractError {
    let errors = result.unwrap_err();
    let [error] = errors.errors() else { panic!("{errors}") };
    error.clone()
}

#[test]
fn a_document_says_where_each_version_is_sent() {
    let document = document(Broker::Kafka).to_json();
    let operation = &document["operations"]["tests.binary"];
    assert_eq!(operation["action"], "send");
    let names = ["asyncapi-tests.parcel-sent.v1", MESSAGE];
    let messages = names.map(|name| json!({ "$ref": format!("#/channels/parcels/messages/{name}") }));
    assert_eq!(operation["messages"], json!(messages));
    assert_eq!(document["channels"]["parcels"]["address"], "parcels");
    assert_eq!(document["channels"]["tests.each"]["address"], Value::Null);
    assert_eq!(document["operations"]["receive.returns"]["action"], "receive");
    let message = &document["components"]["messages"][MESSAGE];
    assert_eq!(message["payload"]["properties"]["weight"]["description"], "In grams.");
    assert_eq!(message["headers"]["properties"]["ce_type"]["const"], MESSAGE);
}

#[test]
fn a_document_is_written_only_on_request() {
    let (document, path) = published("written", |_| ());
    fs::remove_file(&path).unwrap();
    let error = only_error(document.check(&path));
    assert_matches!(error, ContractError::NoFile { .. });
    document.clone().update(true).check(&path).unwrap();
    document.check(&path).unwrap();
    assert_eq!(
        serde_json::from_str::<Value>(&fs::read_to_string(&path).unwrap()).unwrap(),
        document.to_json()
    );
    let renamed = document.version("2.0.0");
    let error = only_error(renamed.check(&path)).to_string();
    assert!(error.contains("outdated") && error.contains("OUTBOX_LOCK=update"), "{error}");
}

#[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_core::OutboxEvent)]
#[outbox(name = "computed-defaults.parcel-scanned", version = 1, ordering = none)]
struct ParcelScanned {
    #[serde(default = "chrono::Utc::now")]
    at: chrono::DateTime<chrono::Utc>,
    #[serde(default = "uuid::Uuid::now_v7")]
    id: uuid::Uuid,
    #[serde(default = "seconds")]
    seconds: i64,
    #[serde(default = "scanner")]
    scanner: String,
    /// A field of this name is no keyword.
    #[serde(default)]
    default: u8,
}

fn scanner() -> String {
    "https://scans.example/v2".to_owned()
}

fn seconds() -> i64 {
    chrono::Utc::now().timestamp()
}

#[test]
fn a_default_that_is_computed_does_not_outdate_the_document() {
    let document = || {
        let scans =
            Publication::new("tests.scans", MemoryBroker::default()).event::<ParcelScanned>().to("scans");
        let router = Router::builder().publish(scans).build().unwrap();
        AsyncApi::new("Shop", Broker::Nats, "nats.example.com:4222").publishes(&router).update(false)
    };
    let path = file("computed-defaults");
    document().update(true).check(&path).unwrap();
    let written: Value = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    let check_with = |field: &str, keyword: &str, value: Value| {
        let mut known = written.clone();
        let message = &mut known["components"]["messages"]["computed-defaults.parcel-scanned.v1"];
        message["payload"]["properties"][field][keyword] = value;
        fs::write(&path, known.to_string()).unwrap();
        document().check(&path)
    };
    only_error(check_with("default", "default", json!(3)));
    only_error(check_with("scanner", "default", json!("https://scans.example/v1")));
    only_error(check_with("default", "description", json!("Since 2020-01-01.")));
    check_with("seconds", "default", json!(1_700_000_000)).unwrap();
    let text = fs::read_to_string(&path).unwrap();
    document().update(true).check(&path).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), text, "an update changes nothing");
}

#[test]
fn a_change_that_breaks_consumers_fails_even_on_update() {
    // Consumers rely on a field that this build doesn't write.
    let (document, path) = published("breaks", |known| {
        let payload = payload(known);
        payload["properties"]["price"] = json!({ "type": "integer" });
        payload["required"].as_array_mut().unwrap().push(json!("price"));
        payload["properties"]["size"]["items"][0] = json!({ "type": "string" });
    });
    let before = fs::read_to_string(&path).unwrap();
    let errors = document.clone().update(true).check(&path).unwrap_err();
    assert_eq!(differences(&errors), ["> field-removed price", "> type-changed size[0]"]);
    assert!(errors.to_string().contains("running consumers cannot read it"), "{errors}");
    assert_eq!(fs::read_to_string(&path).unwrap(), before);
}

#[test]
fn a_compatible_change_has_to_be_recorded() {
    // Consumers didn't know the field until now.
    let (document, path) = published("compatible", |known| {
        payload(known)["properties"].as_object_mut().unwrap().remove("note");
    });
    let error = only_error(document.check(&path)).to_string();
    assert!(error.contains("the payload of asyncapi-tests.parcel-sent.v2 changed compatibly"), "{error}");
    document.clone().update(true).check(&path).unwrap();
    document.check(&path).unwrap();
}

#[test]
fn consumers_are_warned_of_a_new_version_and_of_lost_messages() {
    let (document, path) = published("version", |known| {
        known["operations"]["tests.parcels"]["messages"].as_array_mut().unwrap().pop();
    });
    let error = only_error(document.check(&path)).to_string();
    assert!(error.contains("deploy those that can first"), "{error}");
    let moved = AsyncApi::new("Shop", Broker::Nats, "nats.example.com:4222")
        .publishes(&router([publication("tests.parcels").to("other")]));
    let error = only_error(moved.update(true).check(&path));
    assert_matches!(error, ContractError::NotPublished { .. });
    assert!(error.to_string().contains(r#"no longer sent to "parcels""#), "{error}");
}

#[test]
fn another_protocol_or_encoding_breaks_consumers() {
    let (_, path) = published("form", |_| ());
    let encoded = publication("tests.parcels").to("parcels").encode(unchanged);
    let plain = publication("tests.parcels").to("parcels");
    for (broker, publication) in [(Broker::Kafka, plain), (Broker::Nats, encoded)] {
        let document = AsyncApi::new("Shop", broker, "example.com").publishes(&router([publication]));
        let errors = document.update(true).check(&path).unwrap_err();
        assert!(errors.to_string().contains(r#"no longer sent to "parcels" (nats)"#), "{errors}");
    }
}

#[test]
fn destinations_with_similar_names_are_told_apart() {
    let names = ["gr_ße", "gr/ße", "größe"];
    let ids = ["tests.a", "tests.b", "tests.c"];
    let publications = ids.into_iter().zip(names).map(|(id, name)| publication(id).to(name));
    let document = AsyncApi::new("Shop", Broker::Kafka, "kafka://ann:secret@example.com:9092/path");
    let document = document.publishes(&router(publications)).to_json();
    let channels = document["channels"].as_object().unwrap();
    let addresses: BTreeSet<_> =
        channels.values().filter_map(|channel| channel["address"].as_str()).collect();
    assert_eq!(addresses, names.into());
    assert_eq!(document["servers"]["broker"]["host"], "example.com:9092");
}

#[test]
fn recursive_payloads_refer_to_their_own_type() {
    let filters = Publication::new("tests.filters", MemoryBroker::default()).event::<FilterSaved>();
    let document = AsyncApi::new("Shop", Broker::Kafka, "example.com").publishes(&router([filters]));
    let (path, json) = (file("recursive"), document.to_json());
    let event = &json["components"]["schemas"]["asyncapi-tests.filter-saved.v1"];
    let own = json!({ "$ref": "#/components/schemas/asyncapi-tests.filter-saved.v1" });
    assert_eq!(event["properties"]["filters"]["items"], own);
    // Keywords next to a reference would have no effect.
    assert!(!json.to_string().contains(r##""$ref":"#""##));
    document.update(true).check(&path).unwrap();
    let handle = |_: FilterSaved| async { Ok::<_, HandlerError>(()) };
    let consumer = Router::builder().on("tests.filter", handle).build().unwrap();
    check_received(&consumer, [&path]).unwrap();
    let changed = fs::read_to_string(&path).unwrap().replace("\"conditions\"", "\"parts\"");
    fs::write(&path, changed).unwrap();
    let errors = check_received(&consumer, [&path]).unwrap_err();
    assert!(errors.to_string().contains("conditions"), "{errors}");
}

/// Rows of an older version can still be sent after its type was deleted.
#[test]
fn the_schema_of_a_deleted_type_is_kept() {
    let (document, path) = published("deleted", |known| {
        let messages = &mut known["components"]["messages"];
        messages["asyncapi-tests.parcel-sent.v1"]["payload"]["title"] = json!("from the file");
    });
    let json = document.to_json();
    assert!(json["components"]["messages"]["asyncapi-tests.parcel-sent.v1"].get("payload").is_some());
    let error = only_error(document.check(&path));
    assert_matches!(error, ContractError::Outdated { .. });
    let other = publication("tests.parcels").event::<Weighed>().to("parcels");
    let document = AsyncApi::new("Shop", Broker::Nats, "nats.example.com:4222").publishes(&router([other]));
    let message = &document.to_json()["components"]["messages"]["asyncapi-tests.weighed.v1"];
    assert_eq!((&message["name"], message.get("payload")), (&json!("asyncapi-tests.weighed.v1"), None));
    fs::write(
        &path,
        document.to_json().to_string().replace(
            "\"name\":\"asyncapi-tests.weighed.v1\"",
            "\"name\":\"asyncapi-tests.weighed.v1\",\"payload\":{\"type\":\"integer\"}",
        ),
    )
    .unwrap();
    document.update(false).check(&path).unwrap();
}

#[test]
fn a_file_of_another_kind_is_not_overwritten() {
    let (document, path) = published("kind", |_| ());
    for (extension, text) in [("json", "[]"), ("json", r#"{"asyncapi":"2.6.0"}"#), ("yaml", "openapi: 3.0.0")]
    {
        let path = path.with_extension(extension);
        fs::write(&path, text).unwrap();
        let error = only_error(document.clone().update(true).check(&path)).to_string();
        assert!(error.contains("it isn't an AsyncAPI 3 document"), "{error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
}

#[test]
fn a_consumer_checks_what_it_expects() {
    let (_, path) = published("expected", |_| ());
    check_received(&received(), [&path]).unwrap();
    let (_, other) = published("other-payload", |known| {
        payload(known)["properties"]["weight"] = json!({ "type": "string" });
    });
    let errors = check_received(&received(), [&other]).unwrap_err();
    assert_eq!(differences(&errors), ["= type-changed weight"]);
    let (_, newer) = published("newer", |known| {
        let headers = &mut known["components"]["messages"][MESSAGE]["headers"];
        headers["properties"]["ce-type"]["const"] = json!("asyncapi-tests.parcel-sent.v3");
    });
    let error = only_error(check_received(&received(), [&newer]));
    assert_matches!(error, ContractError::VersionNotRead { .. });
    let (_, without) = published("without", |known| known["operations"] = json!({}));
    let error = only_error(check_received(&received(), [&without])).to_string();
    assert!(error.contains("no document says that it is published"), "{error}");
    let error = only_error(check_received(&received(), [file("missing")])).to_string();
    assert!(error.contains("copy it from the repository of the publisher"), "{error}");
}
