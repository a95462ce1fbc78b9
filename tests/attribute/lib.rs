//! The attribute `#[outbox_tests::test]`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemFn, parse_macro_input};

/// Like `#[test]`, or `#[tokio::test]` with the same arguments, but the test has a process of its own.
///
/// A commit wakes all relays of its process, and `tracing` has one cache for all threads. So tests that share a process, as
/// they do under `cargo test`, would change each other's timing, statements and logs.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let (attributes, name) = (std::mem::take(&mut function.attrs), &function.sig.ident);
    let arguments = proc_macro2::TokenStream::from(arguments);
    let flavor = (!arguments.to_string().contains("flavor")).then(|| quote!(flavor = "current_thread",));
    let runtime = function.sig.asyncness.map(|_| quote!(#[tokio::main(#flavor #arguments)]));
    let test = quote! {
        #[test]
        #(#attributes)*
        fn #name() {
            #runtime
            #function
            ::outbox_tests::runner::in_own_process(concat!(module_path!(), "::", stringify!(#name)), #name);
        }
    };
    test.into()
}
