//! `#[handler]`.

use proc_macro2::TokenStream;
use quote::quote;

use super::{check, contains, messages};

fn handler(arguments: &TokenStream, item: &TokenStream) -> TokenStream {
    crate::handler::attribute(arguments, item, &syn::parse_quote!(::outbox_core))
}

#[test]
fn arguments_are_passed_by_value_and_by_reference() {
    let item = quote! {
        /// Confirms.
        pub(crate) async fn confirm(
            OrderPlaced { order_id, .. }: OrderPlaced,
            State(mailer): State<Mailer>,
            cx: &MessageContext,
            mut tenant: &mut Tenant,
        ) -> Result<(), HandlerError> {
            mailer.send(order_id, cx, tenant).await
        }
    };
    check("handler", &handler(&quote!(id = "mail.confirm-order"), &item));
}

#[test]
fn an_event_alone_is_enough() {
    let item = quote! {
        async fn confirm(event: crate::OrderPlaced) -> crate::Result {
            drop(event);
            Ok(())
        }
    };
    check("handler_event_only", &handler(&quote!(id = "mail.confirm-order", crate = ::facade::core), &item));
}

#[test]
fn a_mistake_leaves_the_function_and_registers_nothing() {
    let item = quote! {
        fn confirm() {}
    };
    let expansion = handler(&quote!(), &item);
    assert!(contains(&expansion, "fn confirm() {}") && !contains(&expansion, "inventory"));
}

#[test]
fn all_mistakes_are_reported_at_once() {
    let item = quote! {
        unsafe fn confirm<'a, T: Clone>(&self, event: &OrderPlaced, other: impl Clone) {}
    };
    assert_eq!(
        messages(handler(&quote!(id = "Confirm", ids = "a.b", topic(3)), &item)),
        [
            "handler id \"Confirm\" can't contain 'C'; use lowercase kebab-case segments, e.g. \"mail.confirm\"",
            "unknown handler attribute `ids`; did you mean `id`?",
            "unknown handler attribute `topic`; expected `id`, `independent`, `timeout`, `max_running`, `rate`, `batch` \
             or `crate`",
            "a handler must be an `async fn`",
            "a handler can't be `unsafe`, because the relay calls it from safe code",
            "`#[handler]` can't register a generic function; register it for each type with \
             `Router::builder().on(id, confirm::<...>)`",
            "a handler can't have lifetime parameters; write `&T`, which is valid for the whole call",
            "a handler must return `Result<(), E>`, where `E` is `HandlerError` or another error type",
            "a handler can't take `self`; write a free function, and take the value as `State<T>`",
            "`impl Trait` isn't allowed here; write the concrete type",
            "a handler takes the event by value; remove the `&`",
        ]
    );
}

#[test]
fn missing_parts_are_reported() {
    let item = quote!(
        async fn confirm() -> () {}
    );
    assert_eq!(
        messages(handler(&quote!(), &item)),
        [
            "missing handler id: write `#[handler(id = \"<context>.confirm\")]`; progress is stored under the id, so keep \
             it when you rename the function",
            "a handler must return `Result<(), E>`, where `E` is `HandlerError` or another error type",
            "missing event: the first argument of a handler is the event, by value",
        ]
    );
}

#[test]
fn only_functions_can_be_handlers() {
    for item in [
        quote!(
            struct Confirm;
        ),
        quote!(impl Confirm {}),
        quote!(
            static CONFIRM: u8 = 1;
        ),
    ] {
        let expansion = handler(&quote!(id = "mail.confirm"), &item);
        assert_eq!(messages(expansion), ["`#[handler]` needs an `async fn`"], "{item}");
    }
}

#[test]
fn a_handler_cannot_be_variadic() {
    let item = quote! {
        async unsafe extern "C" fn confirm(event: OrderPlaced, ...) -> Result<(), HandlerError> {}
    };
    let messages = messages(handler(&quote!(id = "mail.confirm"), &item));
    assert!(messages.contains(&"a handler can't be variadic".to_owned()), "{messages:?}");
}

fn with_settings(settings: &str) -> TokenStream {
    let item = quote! {
        async fn confirm(event: OrderPlaced) -> Result<(), HandlerError> {}
    };
    handler(&format!("id = \"a.b\", {settings}").parse().unwrap(), &item)
}

#[test]
fn times_and_rates_are_converted_to_milliseconds() {
    for (text, millis) in [
        ("1ms", 1),
        ("5s", 5_000),
        ("2m", 120_000),
        ("2min", 120_000),
        ("1m30s", 90_000),
        ("24h", 86_400_000),
        ("1d", 86_400_000),
    ] {
        let duration = format!("::core::time::Duration::from_millis({millis}u64)");
        let expansion = with_settings(&format!("timeout = \"{text}\", rate = \"7/{text}\""));
        let expected = format!(".timeout(\"a.b\", {duration}).rate(\"a.b\", 7u32, {duration})");
        assert!(contains(&expansion, &expected), "{expansion}");
    }
    assert!(contains(
        &with_settings("rate = \"10/h\""),
        "10u32, ::core::time::Duration::from_millis(3600000u64)"
    ));
}

#[test]
fn each_invalid_limit_has_one_error() {
    let cases: [(&str, &[&str], &str); 8] = [
        (
            "timeout",
            &[
                "5",
                "LIMIT",
                "\"5\"",
                "\"s\"",
                "\"1.5ms\"",
                "\"1 2s\"",
                "\"-1s\"",
                "\"5M\"",
                "\"5é\"",
                "\"5s\"x",
            ],
            "invalid",
        ),
        ("timeout", &["\"0s\"", "\"86400001ms\"", "\"99999d\""], "at most 24 h"),
        ("rate", &["10", "\"10\"", "\"10/\"", "\"/s\"", "\"0.5/s\"", "\"4294967296/s\""], "invalid"),
        ("rate", &["\"0/s\"", "\"1/0s\"", "\"1/25h\""], "at least 1 call"),
        ("max_running", &["-1", "\"4\"", "4.0", "4u8"], "invalid"),
        ("max_running", &["0"], "at least 1"),
        ("batch", &["0", "1001"], "1 to 1000"),
        ("independent", &["true", "false"], "takes no value"),
    ];
    for (key, values, expected) in cases {
        for value in values {
            let messages = messages(with_settings(&format!("{key} = {value}")));
            assert!(
                matches!(&messages[..], [one] if one.contains(expected)),
                "{key} = {value}: {messages:?}"
            );
        }
    }
    assert_eq!(messages(with_settings("batch = 1000, max_running = 1")), [""; 0]);
}
