//! The attribute `#[outbox_tests::test]`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Error, ItemFn, parse_macro_input};

/// Like `#[test]` or `#[tokio::test]`, but the test has a process of its own.
///
/// A commit wakes all relays of its process, and `tracing` has one cache for all threads. So tests that share a process, as
/// they do under `cargo test`, would change each other's timing, statements and logs.
///
/// It takes two forms of tokio's arguments: `start_paused = true`, and `flavor = "multi_thread", worker_threads = 2`.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let (attributes, name) = (std::mem::take(&mut function.attrs), &function.sig.ident);
    let arguments = proc_macro2::TokenStream::from(arguments);
    let (runner, body) = (quote!(::outbox_tests::runner), quote!(Box::pin(#name())));
    let words: String = arguments.to_string().split_whitespace().collect();
    let call = match (function.sig.asyncness, words.as_str()) {
        (None, "") => quote!(#name()),
        (Some(_), "") => quote!(#runner::block_on_one_thread(#body)),
        (Some(_), "start_paused=true") => quote!(#runner::block_on_paused(#body)),
        (Some(_), r#"flavor="multi_thread",worker_threads=2"#) => quote!(#runner::block_on(#body)),
        _ => {
            let forms = r#"`start_paused = true`, or `flavor = "multi_thread", worker_threads = 2`"#;
            let message = format!("only an async test takes arguments: {forms}");
            return Error::new_spanned(arguments, message).into_compile_error().into();
        }
    };
    let test = quote! {
        #[test]
        #(#attributes)*
        fn #name() {
            #function
            #runner::in_own_process(concat!(module_path!(), "::", stringify!(#name)), &|| #call);
        }
    };
    test.into()
}
