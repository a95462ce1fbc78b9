//! `#[derive(OutboxEvent)]`.

use proc_macro2::TokenStream;
use syn::{DeriveInput, parse_quote};

use super::{check, contains, messages};

fn derive(input: &DeriveInput) -> TokenStream {
    crate::event::derive(input, parse_quote!(::outbox_core))
}

#[test]
fn events_are_ordered_by_aggregate_by_default() {
    let input = parse_quote! {
        #[outbox(name = "orders.order-placed", version = 2)]
        pub struct OrderPlaced {
            order_id: i32,
        }
    };
    check("event", &derive(&input));
}

#[test]
fn a_field_can_be_the_ordering_key() {
    let input = parse_quote! {
        #[outbox(name = "orders.order-placed", version = 1, ordering = key(r#type), crate = crate::outbox)]
        struct OrderPlaced {
            r#type: String,
        }
    };
    check("event_key", &derive(&input));
}

#[test]
fn after_a_mistake_the_event_is_not_registered() {
    let input = parse_quote! {
        #[outbox(name = "OrderPlaced", version = 0)]
        struct OrderPlaced;
    };
    check("event_fallback", &derive(&input));
}

#[test]
fn the_fallback_of_a_generic_event_requires_a_payload() {
    let input = parse_quote! {
        #[outbox(name = "orders.order-placed", version = 1)]
        struct OrderPlaced<'a, T: Clone = u8, const N: usize = 1> where T: Copy {
            order_id: &'a [T; N],
        }
    };
    check("event_generic", &derive(&input));
}

#[test]
fn a_union_gets_no_impl() {
    let input = parse_quote! {
        #[outbox(name = "orders.order-placed", version = 1)]
        union OrderPlaced {
            order_id: i32,
        }
    };
    let expansion = derive(&input);
    assert_eq!(messages(expansion.clone()).len(), 1);
    assert!(!contains(&expansion, "impl"));
}

#[test]
fn all_mistakes_are_reported_in_the_order_of_the_source() {
    let input = parse_quote! {
        #[outbox(nmae = "Orders.Placed", version = "2", ordering = agregate, topic = x.y(z), name, = 3)]
        #[outbox(version = 3, alias = "orders.placed" "x", crate = 1 + 1)]
        #[outbox(upcast_json(1 = f, 1 = g, 9 = h), draft = no, alias = "orders.placed")]
        struct OrderPlaced {
            #[outbox(sensitiv)]
            #[serde(rename = "a", serialize_with = "f")]
            order_id: i32,
        }
    };
    assert_eq!(
        messages(derive(&input)),
        [
            "unknown outbox attribute `nmae`; did you mean `name`?",
            "event name \"Orders.Placed\" can't contain 'O'; use lowercase kebab-case segments, e.g. \"orders.placed\"",
            "invalid value for `version`; write `version = 1`",
            "invalid value for `ordering`; write `ordering = aggregate`, `ordering = none` or `ordering = key(field)`",
            "unknown outbox attribute `topic`; expected `name`, `version`, `ordering`, `on_dead`, \
             `give_up_after`, `upcast_from`, `upcast_json`, `alias`, `draft`, `accept_lost_fields` or `crate`",
            "`name` needs a value; write `name = \"orders.order-placed\"`",
            "expected `name`, `version`, `ordering`, `on_dead`, `give_up_after`, `upcast_from`, `upcast_json`, `alias`, \
             `draft`, `accept_lost_fields` or `crate`",
            "`version` is given twice; remove one",
            "expected `,`",
            "invalid value for `crate`; write `crate = ::path::to::the::crate`",
            "version 1 has two functions; remove one",
            "`draft` takes no value; write only `draft`",
            "unknown outbox attribute `sensitiv`; did you mean `sensitive`?",
            "the schema can't describe what this function does; add `#[schemars(with = \"...\")]` with a type that \
             serializes the same way, or `#[schemars(schema_with = \"...\")]`",
            "alias \"orders.placed\" is given twice; remove one",
            "version 9 isn't older than this event, which has version 3",
        ]
    );
}

#[test]
fn an_older_version_is_read_through_its_type() {
    let input = parse_quote! {
        #[outbox(name = "orders.order-placed", version = 3, upcast_from = old::OrderPlaced, alias = "orders.placed")]
        pub struct OrderPlaced {
            #[outbox(sensitive)]
            email: Option<Sealed<String>>,
        }
    };
    check("event_upcast", &derive(&input));
}

#[test]
fn an_older_version_is_read_through_its_json() {
    let input = parse_quote! {
        #[outbox(name = "orders.order-placed", version = 3, upcast_json(2 = from_v2, 1 = old::from_v1), draft)]
        struct OrderPlaced;
    };
    check("event_upcast_json", &derive(&input));
}

#[test]
fn mistakes_in_upcasts_and_aliases_are_reported_once() {
    for (word, problem) in [
        ("upcast_json", "needs a function for each older version"),
        ("upcast_json()", "needs a function for each older version"),
        ("upcast_json = f", "needs a function for each older version"),
        ("upcast_json(f)", "needs a function for each older version"),
        ("upcast_json(1)", "needs a function for each older version"),
        ("upcast_json(1 = 2)", "needs a function for each older version"),
        ("upcast_json(0 = f)", "an integer from 1 to 65535"),
        ("upcast_json(70000 = f)", "an integer from 1 to 65535"),
        ("upcast_json(3 = f)", "isn't older than this event"),
        ("upcast_json(4 = f)", "isn't older than this event"),
        ("upcast_json(1 = f, 1 = g)", "has two functions"),
        ("upcast_json(1 = f), upcast_json(2 = f)", "`upcast_json` is given twice"),
        ("upcast_json(1 = f), upcast_from = V2", "put it on the oldest type"),
        ("upcast_from", "needs a value"),
        ("upcast_from = 2", "invalid value"),
        ("upcast_from = A, upcast_from = B", "given twice"),
        ("draft, draft", "given twice"),
        ("alias", "needs a value"),
        ("alias = \"a\"", "needs at least two"),
        ("alias = \"a.b\"", "is the current name"),
    ] {
        let input = format!("#[outbox(name = \"a.b\", version = 3, {word})] struct E;");
        let messages = messages(derive(&syn::parse_str(&input).unwrap()));
        assert!(messages.len() == 1 && messages[0].contains(problem), "{word}: {messages:?}");
    }
}

#[test]
fn missing_settings_are_reported() {
    let nothing = parse_quote!(
        struct HTTPOrderPlaced;
    );
    assert_eq!(
        messages(derive(&nothing)),
        [
            "missing event name: add `#[outbox(name = \"<context>.http-order-placed\", version = 1)]`; the name is stored \
             with every event, so keep it when you rename the type"
        ]
    );
    let no_version = parse_quote!(
        #[outbox(name = "orders.order-placed")]
        struct OrderPlaced;
    );
    assert_eq!(
        messages(derive(&no_version)),
        ["missing version: add `version = 1`, and increase it when the payload changes incompatibly"]
    );
    let empty: DeriveInput = parse_quote!(
        #[outbox]
        struct OrderPlaced;
    );
    assert_eq!(messages(derive(&empty)).len(), 1);
}

#[test]
fn a_value_without_a_key_is_read_as_the_first_setting() {
    let input = parse_quote!(
        #[outbox("order-placed", version = 1)]
        struct OrderPlaced;
    );
    assert_eq!(
        messages(derive(&input)),
        [
            "missing `name =`; write `name = \"order-placed\"`",
            "event name \"order-placed\" needs at least two dot-separated segments; use lowercase kebab-case segments, \
             e.g. \"orders.order-placed\"",
        ]
    );
}

#[test]
fn a_version_is_an_integer_in_range() {
    for version in ["0", "65536", "-1", "99999999999999999999", "1.5", "\"1\"", "one"] {
        let input = format!("#[outbox(name = \"a.b\", version = {version})] struct E;");
        assert_eq!(messages(derive(&syn::parse_str(&input).unwrap())).len(), 1, "{version}");
    }
    for version in ["1", "65535", "0x10", "1_000"] {
        let input = format!("#[outbox(name = \"a.b\", version = {version})] struct E;");
        assert_eq!(messages(derive(&syn::parse_str(&input).unwrap())), [""; 0], "{version}");
    }
}

#[test]
fn an_event_is_given_up_after_a_number_with_a_unit() {
    for (time, seconds) in [("90s", "90u64"), ("15m", "900u64"), ("2h", "7200u64"), ("7d", "604800u64")] {
        let input = format!("#[outbox(name = \"a.b\", version = 1, give_up_after = \"{time}\")] struct E;");
        let expansion = derive(&syn::parse_str(&input).unwrap());
        assert!(contains(&expansion, seconds), "{expansion}");
    }
    for time in ["\"\"", "\"15\"", "\"m\"", "\"0m\"", "\"1.5s\"", "\"15M\"", "\"99999d\"", "\"7é\"", "15", ""]
    {
        let input = format!("#[outbox(name = \"a.b\", version = 1, give_up_after = {time})] struct E;");
        let messages = messages(derive(&syn::parse_str(&input).unwrap()));
        assert!(messages.len() == 1 && messages[0].contains("\"15m\""), "{time}: {messages:?}");
    }
}

#[test]
fn the_key_is_an_existing_field() {
    for (item, problem) in [
        ("struct E { b: u8 }", "unknown field `a`; expected `b`"),
        ("struct E {}", "unknown field `a`; the event has no fields"),
        ("struct E(u8);", "needs a struct with named fields"),
        ("struct E;", "needs a struct with named fields"),
        ("enum E { A { a: u8 } }", "the variants of an enum have different fields"),
    ] {
        let input = format!("#[outbox(name = \"a.b\", version = 1, ordering = key(a))] {item}");
        let messages = messages(derive(&syn::parse_str(&input).unwrap()));
        assert!(messages.len() == 1 && messages[0].contains(problem), "{item}: {messages:?}");
    }
    for ordering in
        ["key", "key()", "key(\"a\")", "key(a, b)", "key(a.b)", "\"none\"", "kye(a)", "random", ""]
    {
        let input =
            format!("#[outbox(name = \"a.b\", ordering = {ordering}, version = 1)] struct E {{ a: u8 }}");
        let messages = messages(derive(&syn::parse_str(&input).unwrap()));
        assert!(messages.len() == 1, "{ordering}: {messages:?}");
    }
}

#[test]
fn a_field_with_a_serde_function_needs_a_schema() {
    for (attributes, fine) in [
        ("#[serde(serialize_with = \"f\")]", false),
        ("#[serde(rename = \"x\")] #[serde(deserialize_with = \"f\")]", false),
        ("#[serde(with = \"m\", default)]", false),
        ("#[serde(rename(serialize = \"with\"), default = \"with\")]", true),
        ("#[serde(with = \"m\")] #[schemars(with = \"String\")]", true),
        ("#[schemars(title = \"t\", schema_with = \"s\")] #[serde(serialize_with = \"f\")]", true),
        ("#[serde(with = \"m\")] #[schemars(title = \"with\")]", false),
        ("#[serde]", true),
    ] {
        for item in [
            format!("struct E {{ {attributes} a: u8 }}"),
            format!("struct E({attributes} u8);"),
            format!("enum E {{ {attributes} A(u8) }}"),
            format!("enum E {{ A {{ {attributes} a: u8 }} }}"),
        ] {
            let input = format!("#[outbox(name = \"a.b\", version = 1)] {item}");
            let messages = messages(derive(&syn::parse_str(&input).unwrap()));
            assert_eq!(messages.is_empty(), fine, "{item}: {messages:?}");
        }
    }
}

#[test]
fn different_names_have_different_guards() {
    let guard = |name: &str| {
        let input = format!("#[outbox(name = \"{name}\", version = 1)] struct E;");
        let expansion = derive(&syn::parse_str(&input).unwrap()).to_string();
        let start = expansion.find("__outbox_event__").expect("a guard");
        expansion[start..].split(' ').next().unwrap_or_default().to_owned()
    };
    assert_eq!(guard("orders.order-placed"), "__outbox_event__orders__order_placed__v1");
    assert_ne!(guard("a.b-c"), guard("a-b.c"));
    assert_ne!(guard("a.b.c"), guard("a.b-c"));
}
