//! Parses functions without their bodies. A mistake there is left to the compiler, and skipping them saves time.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::quote;
use syn::parse::{ParseStream, Parser as _};
use syn::{Attribute, Block, ItemImpl, Result, Signature, Visibility, parse2};

/// Parses the attributes and the signature of a function. The attributes include the inner ones at the start of its body.
pub(crate) fn parse_signature(item: &TokenStream) -> Result<(Vec<Attribute>, Signature)> {
    let header = |input: ParseStream<'_>| {
        let mut attributes = input.call(Attribute::parse_outer)?;
        input.parse::<Visibility>()?;
        let signature = input.parse()?;
        if let Some(TokenTree::Group(body)) = input.parse::<TokenStream>()?.into_iter().last() {
            attributes.extend(inner_attributes(&body));
        }
        Ok((attributes, signature))
    };
    header.parse2(item.clone())
}

/// Returns no attributes if they have a syntax error, which is left to the compiler.
fn inner_attributes(body: &Group) -> Vec<Attribute> {
    let start = |input: ParseStream<'_>| {
        let attributes = input.call(Attribute::parse_inner)?;
        input.parse::<TokenStream>().map(|_| attributes)
    };
    start.parse2(body.stream()).unwrap_or_default()
}

/// Parses an `impl` block, tolerating syntax errors in method bodies. Such a body is wrapped in a macro call, so that
/// neither this macro nor `async_trait` has to parse it.
pub(crate) fn parse_impl(item: &TokenStream) -> Result<ItemImpl> {
    let wrap = |body: &Group| {
        if parse2::<Block>(quote!(#body)).is_ok() {
            return body.stream();
        }
        quote! {
            macro_rules! verbatim { ($body:tt) => { $body }; }
            verbatim!(#body)
        }
    };
    parse2(item.clone())
        .or_else(|_| parse2(map_braces(item.clone(), |items| map_braces(items.stream(), wrap))))
}

/// Replaces the contents of each outermost pair of braces.
fn map_braces(tokens: TokenStream, contents: impl Fn(&Group) -> TokenStream) -> TokenStream {
    let replace = |token| match token {
        TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
            let mut replaced = Group::new(Delimiter::Brace, contents(&group));
            replaced.set_span(group.span());
            replaced.into()
        }
        token => token,
    };
    tokens.into_iter().map(replace).collect()
}
