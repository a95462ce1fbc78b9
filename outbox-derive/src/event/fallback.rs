//! The generated code of an event with mistakes.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Data, DeriveInput, Error, Path};

/// Emits the compile errors, and a stub impl that avoids follow-up errors where the event is raised or handled.
///
/// The impl never runs, so it doesn't register the event or reserve its name.
pub(super) fn expand(
    errors: &Error,
    input: &DeriveInput,
    krate: &Path,
    allow: Option<&TokenStream>,
) -> TokenStream {
    let errors = errors.to_compile_error();
    // The impl would be an error, because serde can't serialize a union.
    if matches!(input.data, Data::Union(_)) {
        return errors;
    }
    let ident = &input.ident;
    let (impl_generics, ty_generics, where_clause) = input.generics.split_for_impl();
    let predicates: Vec<_> = where_clause.map(|clause| &clause.predicates).into_iter().collect();
    // Whether a generic type is a payload depends on its arguments, which are unknown here.
    let payload = (!input.generics.params.is_empty()).then(|| quote!(#ident #ty_generics: __o::Payload,));
    quote! {
        #errors

        #allow
        const _: () = {
            use #krate::__private as __o;

            #[automatically_derived]
            impl #impl_generics __o::OutboxEvent for #ident #ty_generics
            where
                #payload
                #(#predicates)*
            {
                const EVENT_TYPE: &'static str = "invalid.invalid";
                const EVENT_VERSION: u16 = 1;
                const ORDERING: __o::OrderingPolicy = __o::OrderingPolicy::None;

                fn decode(version: u16, _: &str) -> __o::Result<Self, __o::DecodeError> {
                    __o::Err(__o::DecodeError::unsupported_version(__o::EventName::new("invalid.invalid", 1), version))
                }
            }

            #[automatically_derived]
            impl #impl_generics __o::Appendable for #ident #ty_generics
            where
                #(#predicates)*
            {
            }

            #[automatically_derived]
            impl #impl_generics __o::Unordered for #ident #ty_generics
            where
                #(#predicates)*
            {
            }
        };
    }
}
