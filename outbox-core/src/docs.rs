//! Documentation of the macros, shared with `outbox-seaorm`, which exports them too.

/// The attributes of `#[derive(OutboxEvent)]`.
#[doc(hidden)]
#[macro_export]
macro_rules! __outbox_event_attributes {
    () => {
        r#"
# Attributes

| attribute | meaning | default |
| --- | --- | --- |
| `name = "context.what-happened"` | The stored name: lowercase kebab-case segments joined by dots, at most 200 bytes. It stays the same when the Rust type is renamed. | required |
| `version = N` | Version of the payload, 1 to 65535. | required |
| `ordering = aggregate` | Events of one aggregate are delivered in order. | yes |
| `ordering = key(field)` | Events with the same value in this field are delivered in order. | |
| `ordering = none` | No order is kept. | |
| `on_dead = block` | A dead letter holds up later events of its key until it is replayed or skipped. | yes |
| `on_dead = proceed` | Later events of the key are delivered without it. | |
| `give_up_after = "15m"` | The event is worthless this long after it is due (a number with `s`, `m`, `h` or `d`). If no attempt has succeeded by then, it isn't tried again and needs no operator. | never |
| `upcast_from = Type` | Stored events of this older version are converted with `From<Type>` or `TryFrom<Type>`. | |
| `upcast_json(1 = function, …)` | The same for versions whose types no longer exist. Each `fn(serde_json::Value) -> Result<serde_json::Value, E>` converts a payload to the next version in the list, the last one to this version. | |
| `alias = "context.former-name"` | Stored events with a former name are read as well. Can be repeated. | |
| `draft` | The version isn't released yet, so the contract check lets it change. | |
| `accept_lost_fields` | A save succeeds although a field is missing when the payload is read back, as with an `untagged` enum whose earlier variant matches. | |
| `crate = ::path` | The path of the crate that exports this macro, if you renamed or re-export it. | |

`#[outbox(sensitive)]` on a field makes it a compile error to store its value in plaintext; see [`sensitive`].

# Compile errors

The derive reports all mistakes at once, each at the word that is wrong: names that don't follow the rules, missing,
unknown or repeated attributes, generics and unions, two events with one name and version, an `upcast_from` that isn't
an older version or can't be converted, serde attributes that the payload schema can't describe, and an
`Option<Option<T>>` without serde's `with` or `deserialize_with`, whose `Some(None)` handlers would get as `None`.
"#
    };
}

/// The arguments of a function with `#[handler]`.
#[doc(hidden)]
#[macro_export]
macro_rules! __handler_arguments {
    () => {
        r#"
The first argument is the event, by value. The others implement [`FromMessage`] and are taken by value or by reference,
in any order. The function itself doesn't change, so a test can call it.

# Settings

| setting | meaning | default |
| --- | --- | --- |
| `id = "mail.confirm-order"` | Stored with every failed attempt and with the progress of a row, so keep it when you rename the function. It follows the same rules as event names. | required |
| `independent` | The handler has [a queue of its own](RouterBuilder::independent), and holds up no other handler. | off |
| `timeout = "5s"` | The timeout of one call: numbers with `ms`, `s`, `m`, `h` or `d`, such as `"1m30s"`; at most 24 h. | [`RelayConfig::handler_timeout`] |
| `max_running = 4` | The [number of concurrent calls](RouterBuilder::max_running) in each process. | the relay's limit |
| `rate = "10/s"` | The [number of calls in a period](RouterBuilder::rate), across all relays; also `"600/m"` or `"5/10s"`. Makes the handler independent. | no limit |
| `batch = 100` | The first argument is a [`Batch`] of up to this many events; 1 to 1,000. Makes the handler independent, and excludes `rate`. | single events |
| `crate = ::path` | The path of the crate that exports this macro, if you renamed or re-export it. | |

The method of [`RouterBuilder`] with the same name overrides a setting, so your configuration can change its value.
"#
    };
}
