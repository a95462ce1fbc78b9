//! Documents as people write them. `tests/system/browser` gives them to the official parser.

pub(super) const SEND: &str = "{ action: send, channel: { $ref: '#/channels/greetings' } }";
pub(super) const NAMED: &str = "name: asyncapi-tests.greeted.v1";
pub(super) const OBJECT: &str = "{ type: object, required: [name], properties: { name: { type: KIND } } }";

/// Documents written by hand, in which the type of the field is `KIND`: the operation, and the messages of its channel.
pub(super) fn by_hand() -> Vec<String> {
    let message = |members: &str| format!("one: {{ {members} }}");
    let plain = message(&format!("{NAMED}, payload: {OBJECT}"));
    let with_payload = |payload: &str| message(&format!("{NAMED}, payload: {payload}"));
    let kind = "{ const: asyncapi-tests.greeted.v1 }";
    let cases = [
        (SEND, plain.clone()),
        ("{ $ref: '#/components/operations/greet' }", plain.clone()),
        (
            "{ action: receive, channel: { $ref: '#/channels/greetings' }, reply: { channel: { $ref: '#/channels/greetings' } } }",
            plain,
        ),
        (SEND, format!("asyncapi-tests.greeted.v1: {{ payload: {OBJECT} }}")),
        (
            SEND,
            message(&format!(
                "traits: [{{ name: other.v1 }}, {{ $ref: '#/components/messageTraits/named' }}], payload: {OBJECT}"
            )),
        ),
        (
            SEND,
            message(&format!(
                "name: Greeted, headers: {{ type: object, properties: {{ ce_type: {kind} }} }}, payload: {OBJECT}"
            )),
        ),
        (SEND, message(&format!("<<: {{ {NAMED} }}, payload: {OBJECT}"))),
        (SEND, with_payload("{ $ref: '#/components/schemas/framed' }")),
        (SEND, with_payload("{ $ref: '#/components/schemas/framed/schema' }")),
        (SEND, with_payload("{ $ref: '#/components/schemas/outer/properties/a~1b%20c' }")),
        (
            SEND,
            with_payload(&format!(
                "{{ schemaFormat: 'application/vnd.aai.asyncapi+yaml;version=3.0.0', schema: {OBJECT} }}"
            )),
        ),
        (
            SEND,
            with_payload(&format!("{{ externalDocs: {{ url: 'https://example.com' }}, allOf: [{OBJECT}] }}")),
        ),
        (
            SEND,
            message(&format!(
                "contentType: application/cloudevents+json, payload: {{ allOf: [{{ properties: {{ type: {kind} }} }}, \
             {{ properties: {{ data: {{ $ref: '#/components/schemas/framed/schema' }} }} }}] }}"
            )),
        ),
    ];
    cases.iter().map(|(operation, messages)| document(operation, messages)).collect()
}

pub(super) fn document(operation: &str, messages: &str) -> String {
    format!(
        "# Written by hand.
asyncapi: 3.0.0
info: {{ title: Greeter, version: '1' }}
channels:
  greetings: {{ address: greetings, messages: {{ {messages} }} }}
operations:
  greet: {operation}
components:
  operations: {{ greet: {SEND} }}
  messageTraits: {{ named: {{ {NAMED} }} }}
  schemas:
    framed: {{ schemaFormat: 'application/schema+yaml;version=draft-07', schema: {OBJECT} }}
    outer: {{ type: object, properties: {{ a/b c: {OBJECT} }} }}
"
    )
}
