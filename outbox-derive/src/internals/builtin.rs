//! The compiler's own attributes that also have to apply to generated code.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::{Attribute, Data, DeriveInput, Meta, parse2};

/// Returns the `cfg` predicates that must all hold for the code with these attributes to be compiled.
///
/// The compiler evaluates them before it calls a derive. An attribute macro gets the parts of its item unevaluated.
pub(crate) fn conditions(attributes: &[Attribute]) -> Vec<TokenStream> {
    fn of(meta: &Meta) -> Vec<TokenStream> {
        if meta.path().is_ident("cfg") {
            return items(meta).into_iter().take(1).collect();
        }
        let items = if meta.path().is_ident("cfg_attr") { items(meta) } else { Vec::new() };
        let Some((applies, nested)) = items.split_first() else { return Vec::new() };
        metas(nested).flat_map(|meta| of(&meta)).map(|inner| quote!(any(not(#applies), #inner))).collect()
    }
    attributes.iter().flat_map(|attribute| of(&attribute.meta)).collect()
}

/// Generates `#[allow(deprecated)]` if one of the attributes deprecates something, or allows deprecated items.
///
/// An unconditional `allow` would be an error under `#![forbid(deprecated)]`.
pub(crate) fn allow_deprecated<'a>(
    attributes: impl IntoIterator<Item = &'a Attribute>,
) -> Option<TokenStream> {
    fn is_needed(meta: &Meta) -> bool {
        let is = |name| meta.path().is_ident(name);
        is("deprecated")
            || is("warnings")
            || ((is("allow") || is("expect") || is("cfg_attr"))
                && metas(&items(meta)).any(|meta| is_needed(&meta)))
    }
    attributes.into_iter().any(|attribute| is_needed(&attribute.meta)).then(|| quote!(#[allow(deprecated)]))
}

/// Returns the attributes of a type, followed by those of its variants and fields.
pub(crate) fn all_attributes(input: &DeriveInput) -> Vec<&Attribute> {
    let mut all: Vec<_> = input.attrs.iter().collect();
    match &input.data {
        Data::Struct(data) => all.extend(data.fields.iter().flat_map(|field| &field.attrs)),
        Data::Enum(data) => {
            for variant in &data.variants {
                all.extend(variant.attrs.iter().chain(variant.fields.iter().flat_map(|field| &field.attrs)));
            }
        }
        Data::Union(_) => {}
    }
    all
}

/// Splits the tokens between an attribute's parentheses at commas.
fn items(meta: &Meta) -> Vec<TokenStream> {
    let tokens: Vec<_> = meta.require_list().into_iter().flat_map(|list| list.tokens.clone()).collect();
    let items = tokens.split(|token| matches!(token, TokenTree::Punct(punct) if punct.as_char() == ','));
    items.map(|item| quote!(#(#item)*)).collect()
}

/// Parses items as attributes. Syntax errors are left to the compiler.
fn metas(items: &[TokenStream]) -> impl Iterator<Item = Meta> {
    items.iter().filter_map(|item| parse2(item.clone()).ok())
}
