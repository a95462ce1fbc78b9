//! `#[derive(EventSet)]`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{Data, DeriveInput, Fields, Ident, Path, Type, Variant, spanned::Spanned as _};

use crate::internals::attribute::AttributeSpec;
use crate::internals::builtin::{all_attributes, allow_deprecated};
use crate::internals::symbol::{CRATE, OUTBOX};
use crate::internals::{ctxt::Ctxt, setting::Single, span::generated_at};

const ATTRIBUTE: AttributeSpec = AttributeSpec { name: OUTBOX, keys: &[CRATE] };

pub(crate) fn derive(input: &DeriveInput, default_crate: Path) -> TokenStream {
    let cx = Ctxt::new();
    let mut krate = Single::new();
    ATTRIBUTE.read(&cx, &input.attrs, |setting| krate.set(&cx, setting, setting.krate()));
    let krate = krate.into_value().unwrap_or(default_crate);
    let attributes = all_attributes(input);
    for misplaced in attributes[input.attrs.len()..].iter().filter(|attribute| *attribute.path() == OUTBOX) {
        cx.error(
            misplaced.path(),
            "`#[outbox(...)]` isn't allowed on a variant of an `EventSet`; put it on the event",
        );
    }
    let variants = match &input.data {
        Data::Enum(data) if !data.variants.is_empty() && input.generics.params.is_empty() => {
            data.variants.iter().filter_map(|variant| event_of(&cx, variant)).collect()
        }
        _ => {
            cx.error(
                &input.ident,
                "an `EventSet` is an enum without generics, with one variant for each event",
            );
            Vec::new()
        }
    };
    let (errors, variants) = match cx.finish(Some(variants)) {
        Ok(variants) => (TokenStream::new(), variants),
        Err((errors, variants)) => (errors.to_compile_error(), variants.unwrap_or_default()),
    };
    let events = variants
        .iter()
        .map(|(_, event)| quote_spanned!(generated_at(event.span())=> __o::SetVariant::of::<#event>()));
    let arms = variants.iter().enumerate().map(|(index, (variant, event))| {
        quote_spanned!(generated_at(event.span())=> #index => <#event as __o::OutboxEvent>::decode(version, payload).map(Self::#variant),)
    });
    let ident = &input.ident;
    let (generics, arguments, bounds) = input.generics.split_for_impl();
    let allow = allow_deprecated(attributes);
    quote! {
        #errors

        #allow
        const _: () = {
            use #krate::__private as __o;

            #[automatically_derived]
            impl #generics __o::EventSet for #ident #arguments #bounds {
                const OUTBOX_VARIANTS: &'static [__o::SetVariant] = &[#(#events),*];

                fn decode_variant(variant: usize, version: u16, payload: &str) -> __o::Result<Self, __o::DecodeError> {
                    match variant {
                        #(#arms)*
                        _ => ::core::unreachable!("the router passes the place of a variant"),
                    }
                }
            }
        };
    }
}

fn event_of<'a>(cx: &Ctxt, variant: &'a Variant) -> Option<(&'a Ident, &'a Type)> {
    match &variant.fields {
        Fields::Unnamed(fields) if fields.unnamed.len() == 1 => Some((&variant.ident, &fields.unnamed[0].ty)),
        _ => {
            let name = &variant.ident;
            cx.error(
                name,
                format_args!("a variant of an `EventSet` holds one event; write `{name}({name})`"),
            );
            None
        }
    }
}
