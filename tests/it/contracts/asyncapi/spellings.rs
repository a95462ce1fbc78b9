use super::{
    MESSAGE,
    by_hand::{NAMED, OBJECT, SEND, by_hand, document},
    file, only_error, payload, published, received,
};
use crate::contracts::differences;
use outbox_contracts::{AsyncApi, Broker, ContractError, ContractErrors, check_received};
use outbox_core::{HandlerError, OutboxEvent, Router};
use outbox_tests::passwords;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;

/// A text as editors and shells save it.
pub(in crate::contracts) fn encodings(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

/// The same document in JSON and YAML, with and without `schemaFormat`, each with the extension of its file.
fn spellings(document: &Value) -> Vec<(&'static str, Vec<u8>)> {
    let mut framed = document.clone();
    let frame = |schema: &mut Value| {
        *schema = json!({ "schemaFormat": "application/schema+json;version=draft-07", "schema": schema });
    };
    frame(payload(&mut framed));
    framed["components"]["schemas"].as_object_mut().unwrap().values_mut().for_each(frame);
    let texts = [document, &framed].into_iter().flat_map(|own| {
        [
            ("json", format!("{own:#}")),
            ("yml", format!("{own:#}")),
            ("YAML", yaml_serde::to_string(own).unwrap()),
        ]
    });
    texts.flat_map(|(extension, text)| encodings(&text).map(|bytes| (extension, bytes))).collect()
}

#[test]
fn each_spelling_gives_the_result_of_the_plain_file() {
    let (document, path) = published("spellings", |_| ());
    let mut json = document.to_json();
    for (extension, bytes) in spellings(&json) {
        let path = path.with_extension(extension);
        fs::write(&path, bytes).unwrap();
        document.check(&path).unwrap();
        check_received(&received(), [&path]).unwrap();
    }
    payload(&mut json)["properties"]["weight"] = json!({ "type": "string" });
    for (extension, bytes) in spellings(&json) {
        let path = path.with_extension(extension);
        fs::write(&path, bytes).unwrap();
        assert_eq!(differences(&document.check(&path).unwrap_err()), ["> type-changed weight"]);
        assert_eq!(
            differences(&check_received(&received(), [&path]).unwrap_err()),
            ["= type-changed weight"]
        );
    }
}

#[test]
fn json_can_have_escaped_surrogates_but_no_invalid_bytes() {
    let (document, path) = published("escapes", |_| ());
    let json = document.to_json().to_string();
    let with_note = |note: &[u8]| {
        fs::write(&path, [br#"{"x-note":""#, note, br#"","#, &json.as_bytes()[1..]].concat()).unwrap();
        check_received(&received(), [&path])
    };
    with_note(br"\ud83d\ude00").unwrap();
    let errors = with_note(b"caf\xe9").unwrap_err();
    assert!(errors.to_string().contains("isn't text in UTF-8"), "{errors}");
}

#[test]
fn a_file_with_the_ending_of_yaml_is_written_as_yaml() {
    let (document, path) = published("yaml", |_| ());
    let path = path.with_extension("yaml");
    drop(fs::remove_file(&path));
    document.clone().update(true).check(&path).unwrap();
    assert!(fs::read_to_string(&path).unwrap().contains("asyncapi: 3.0.0\n"));
    document.check(&path).unwrap();
    assert!(fs::read_to_string(&path).unwrap().contains(MESSAGE));
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "asyncapi-tests.greeted", version = 1, ordering = none)]
struct Greeted {
    name: String,
}

fn check(name: &str, text: &str) -> Result<(), ContractErrors> {
    let path = file(name).with_extension("yml");
    fs::write(&path, text).unwrap();
    let handle = |_: Greeted| async { Ok::<_, HandlerError>(()) };
    check_received(&Router::builder().on("tests.greet", handle).build().unwrap(), [path])
}

#[test]
fn documents_that_are_written_by_hand_are_checked() {
    for text in by_hand() {
        check("by-hand", &text.replace("KIND", "string")).unwrap_or_else(|errors| panic!("{errors}\n{text}"));
        let errors = check("by-hand", &text.replace("KIND", "integer")).expect_err(&text);
        assert_eq!(differences(&errors), ["= type-changed name"], "{errors}\n{text}");
    }
}

#[test]
fn references_to_other_files_and_to_own_definitions_are_followed() {
    let pasted = format!("{{ allOf: [{{ $ref: '#/definitions/own' }}], definitions: {{ own: {OBJECT} }} }}");
    let folder = file("files").with_file_name("other schemas");
    fs::create_dir_all(&folder).unwrap();
    fs::write(
        folder.join("first.json"),
        r##"{ "a": { "$ref": "#/b" }, "b": { "$ref": "../other schemas/second.yaml" } }"##,
    )
    .unwrap();
    for payload in ["{ $ref: './other%20schemas/first.json#/a' }", &pasted] {
        let text = document(SEND, &format!("one: {{ {NAMED}, payload: {payload} }}"));
        let with = |kind| {
            fs::write(folder.join("second.yaml"), OBJECT.replace("KIND", kind)).unwrap();
            check("files", &text.replace("KIND", kind))
        };
        with("string").unwrap();
        assert_eq!(differences(&with("integer").unwrap_err()), ["= type-changed name"]);
        assert!(matches!(only_error(with("string, nullable: true")), ContractError::CannotRead { .. }));
    }
}

#[test]
fn a_schema_that_cannot_be_read_is_an_error_with_its_cause() {
    for (payload, cause) in [
        (
            "{ schemaFormat: 'application/vnd.apache.avro;version=1.9.0', schema: { type: record } }",
            "only JSON Schema",
        ),
        (
            "{ $ref: 'https://ann:secret@example.com/greeted.json' }",
            "\"greeted.json\", which isn't a file here",
        ),
        ("{ $ref: '#/components/schemas/missing' }", "leads nowhere"),
        ("{ $ref: '#/channels/greetings/messages/one/payload' }", "circle"),
    ] {
        let error =
            only_error(check("unread", &document(SEND, &format!("one: {{ {NAMED}, payload: {payload} }}"))))
                .to_string();
        assert!(
            error.contains("greeted.v1 can't be checked")
                && error.contains(cause)
                && !error.contains("secret"),
            "{error}"
        );
    }
    let errors = check("unread", &document(SEND, "one: { $ref: 'missing.yaml' }")).unwrap_err();
    assert!(errors.to_string().contains("missing.yaml"), "{errors}");
    let without = "{ action: send, channel: { $ref: '#/channels/greetings' }, messages: [] }";
    let error = only_error(check("unread", &document(without, &format!("one: {{ {NAMED} }}"))));
    assert!(matches!(error, ContractError::NotReceived { .. }), "{error}");
}

#[test]
fn no_document_passes_whose_messages_may_be_unreadable() {
    let (good, bad) = (OBJECT.replace("KIND", "string"), OBJECT.replace("KIND", "integer"));
    let second = "asyncapi-tests.greeted.v2";
    let cloud_event = format!("{{ properties: {{ type: {{ const: {second} }}, data: {good} }} }}");
    fs::write(file("broken").with_extension("yaml"), "a: [").unwrap();
    for (message, cause) in [
        ("$ref: 'missing.yaml'".to_owned(), "missing.yaml"),
        ("$ref: 'asyncapi-broken.yaml'".to_owned(), "asyncapi-broken.yaml"),
        (format!("traits: [{{ $ref: 'https://example.com/named.yaml' }}], payload: {good}"), "named.yaml"),
        (format!("{NAMED}, payload: {{ type: object, required: [name] }}"), "another payload"),
        (format!("{NAMED}, contentType: application/xml, payload: {good}"), "only JSON"),
        (format!("{NAMED}, headers: {{ properties: {{ Ce-Type: {{ const: {second} }} }} }}"), second),
        (
            format!(
                "headers: {{ properties: {{ ce_type: {{ enum: [asyncapi-tests.greeted.v1, {second}] }} }} }}"
            ),
            second,
        ),
        (format!("contentType: application/cloudevents+json, payload: {{ oneOf: [{cloud_event}] }}"), second),
        (format!("{NAMED}, x-a: &a {bad}, x-b: &b {{ <<: *a }}, payload: {{ <<: *b }}"), "type-changed"),
        (
            format!(
                "{NAMED}, x-a: {bad}, payload: {{ $ref: '#/channels/greetings/messages/two/x-a', type: string }}"
            ),
            "type-changed",
        ),
        (format!("{NAMED}, payload: {{ discriminator: name, allOf: [{good}] }}"), "discriminator"),
    ] {
        let text = document(SEND, &format!("one: {{ {NAMED}, payload: {good} }}, two: {{ {message} }}"));
        let errors = check("may-be-unreadable", &text).expect_err(&message).to_string();
        assert!(errors.contains(cause), "{message}: {errors}");
    }
    let own = "{ $ref: '#/channels/greetings/messages/one/headers' }";
    let endless = format!(
        "one: {{ {NAMED}, headers: {{ allOf: [{own}, {own}, {own}, {own}] }}, payload: {{ minProperties: 1, allOf: [{good}] }} }}"
    );
    check("may-be-unreadable", &document(SEND, &endless)).unwrap();
}

#[test]
fn a_list_that_only_begins_like_a_tuple_is_not_taken_for_one() {
    for (keyword, value) in [("minItems", None), ("maxItems", Some(json!(9)))] {
        let (_, path) = published("tuple", |known| {
            let size = payload(known)["properties"]["size"].as_object_mut().unwrap();
            size.remove(keyword);
            size.extend(value.into_iter().flat_map(|value| {
                [(keyword.to_owned(), value), ("additionalItems".to_owned(), json!(true))]
            }));
        });
        assert_eq!(
            differences(&check_received(&received(), [path]).unwrap_err()),
            ["= cannot-prove size"],
            "{keyword}"
        );
    }
}

#[test]
fn no_part_of_a_password_is_written_into_a_document() {
    for url in passwords::urls("amqp") {
        passwords::assert_hidden(&AsyncApi::new("Shop", Broker::RabbitMq, &url).to_json().to_string());
    }
}
