//! The generated code of an event.

use proc_macro2::{Ident, Literal, TokenStream};
use quote::{quote, quote_spanned};
use syn::LitStr;
use syn::ext::IdentExt as _;

use super::attr::OrderingPolicy;
use super::check::Event;
use super::upcast;
use crate::internals::span::{generated_at, line_of};

pub(super) fn expand(event: &Event<'_>, allow: Option<&TokenStream>) -> TokenStream {
    let Event { ident, name, krate, .. } = event;
    let version = Literal::u16_unsuffixed(event.version);
    let (ordering, ordering_key) = ordering(&event.ordering);
    let upcast::Code { reader, decode_older, items } =
        upcast::expand(&event.upcast, ident, &name.value(), event.version);
    let constants = optional_constants(event);
    let markers = markers(&event.ordering).into_iter().map(|marker| {
        quote! {
            #[automatically_derived]
            impl __o::#marker for #ident {}
        }
    });
    let names = std::iter::once(name).chain(&event.aliases);
    let guards = names.map(|name| duplicate_guard(name, event.version));
    let sensitive = event.sensitive.iter().map(|ty| sensitive_check(ty));
    let line = line_of(ident);
    let warnings = event.unread.iter().map(unread_warning);
    quote! {
        #(#warnings)*

        #allow
        const _: () = {
            use #krate::__private as __o;

            #[automatically_derived]
            impl __o::OutboxEvent for #ident {
                const EVENT_TYPE: &'static str = #name;
                const EVENT_VERSION: u16 = #version;
                const ORDERING: __o::OrderingPolicy = __o::OrderingPolicy::#ordering;

                #constants

                #ordering_key

                #reader

                // Without `#[inline]`, every crate with events would also compile the deserialization of all of them.
                #[inline]
                fn decode(__version: u16, __payload: &str) -> __o::Result<Self, __o::DecodeError> {
                    if __version == #version {
                        __read(__payload)
                    } else {
                        #decode_older
                    }
                }
            }

            #(#markers)*

            // If the type isn't a payload, the impl above is the only error: this bound avoids a second one at
            // `decode_json`.
            #[inline]
            fn __read<E: __o::OutboxEvent>(payload: &str) -> __o::Result<E, __o::DecodeError> {
                __o::decode_json(payload)
            }

            __o::inventory::submit! {
                __o::EventDescriptor::new::<#ident>(::core::module_path!(), ::core::file!(), #line)
            }

            #items
            #(#sensitive)*
            #(#guards)*
        };
    }
}

/// Generates a compile-time check of the type of an `#[outbox(sensitive)]` field. Errors point at that type.
fn sensitive_check(ty: &syn::Type) -> TokenStream {
    let span = generated_at(syn::spanned::Spanned::span(ty));
    quote_spanned!(span=> const _: () = __o::sensitive::<#ty>();)
}

/// Generates a warning for a stored field with `skip_deserializing`. A macro can only warn by using a deprecated item.
/// An error would break applications that publish such a field.
fn unread_warning(setting: &syn::Path) -> TokenStream {
    let note = "this field is stored, but handlers get its default instead. Remove `skip_deserializing`, or write `skip`. If \
                only other services read it, put `#[allow(deprecated)]` on the field";
    quote! {
        const _: () = {
            #[deprecated(note = #note)]
            #[allow(non_upper_case_globals)]
            const #setting: () = ();
            #setting
        };
    }
}

/// Generates the associated constants of `OutboxEvent` that differ from their defaults.
fn optional_constants(event: &Event<'_>) -> TokenStream {
    let aliases = &event.aliases;
    let aliases =
        (!aliases.is_empty()).then(|| quote!(const ALIASES: &'static [&'static str] = &[#(#aliases),*];));
    let draft = event.is_draft.then(|| {
        quote!(
            const IS_DRAFT: bool = true;
        )
    });
    let lost_fields = event.accepts_lost_fields.then(|| {
        quote!(
            const ACCEPTS_LOST_FIELDS: bool = true;
        )
    });
    let proceeds = event.proceeds.then(|| {
        quote!(
            const PROCEEDS: bool = true;
        )
    });
    let give_up_after = event.give_up_after.map(|seconds| {
        quote! {
            const GIVE_UP_AFTER: __o::Option<::core::time::Duration> =
                __o::Some(::core::time::Duration::from_secs(#seconds));
        }
    });
    quote!(#aliases #draft #lost_fields #proceeds #give_up_after)
}

fn ordering(ordering: &OrderingPolicy) -> (TokenStream, Option<TokenStream>) {
    match ordering {
        OrderingPolicy::Aggregate => (quote!(Aggregate), None),
        OrderingPolicy::None => (quote!(None), None),
        OrderingPolicy::Key(field) => (quote!(Key), Some(ordering_key(field))),
    }
}

/// Returns the marker traits that an event with this ordering policy implements.
fn markers(ordering: &OrderingPolicy) -> Vec<TokenStream> {
    match ordering {
        OrderingPolicy::Aggregate => Vec::new(),
        OrderingPolicy::None => vec![quote!(Appendable), quote!(Unordered)],
        OrderingPolicy::Key(_) => vec![quote!(Appendable)],
    }
}

fn ordering_key(field: &Ident) -> TokenStream {
    let name = field.unraw().to_string();
    // A type without `Display` is reported at the field's name in the attribute.
    let key = quote_spanned! {generated_at(field.span())=> __o::field_key(#name, &self.#field) };
    quote! {
        const KEY_FIELD: __o::Option<&'static str> = __o::Some(#name);

        fn ordering_key(&self) -> __o::Option<__o::String> {
            __o::Some(#key)
        }
    }
}

/// Generates a macro definition that causes a compile error if another event in the crate has the same name (or alias)
/// and version.
///
/// The names of exported macros are unique in a crate, whatever module declares them. `.` and `-` become `__` and `_`.
/// Different event names stay different, because a segment has no double hyphen.
fn duplicate_guard(name: &LitStr, version: u16) -> TokenStream {
    let span = generated_at(name.span());
    let name = name.value().replace('.', "__").replace('-', "_");
    let guard = Ident::new(&format!("__outbox_event__{name}__v{version}"), span);
    quote_spanned! {span=>
        #[allow(non_local_definitions, unused_macros)]
        #[doc(hidden)]
        #[macro_export]
        macro_rules! #guard {
            () => {};
        }
    }
}
