//! Spans of generated code.

use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote_spanned};

/// Returns a span that points at the user's code, but that the compiler treats as macro-generated.
///
/// With the user's own span, the lints of the user's crate would check code that the user did not write.
pub(crate) fn generated_at(span: Span) -> Span {
    Span::call_site().located_at(span)
}

/// Gives the user's tokens [generated](generated_at) spans. In a derive, a deprecated item that they name then causes no
/// warning.
pub(crate) fn generated(tokens: &impl ToTokens) -> TokenStream {
    let respan = |mut token| {
        match &mut token {
            // The span decides which crate `$crate` is, and in which edition `gen` is read.
            TokenTree::Ident(ident) if ident == "$crate" || ident == "gen" => {}
            TokenTree::Group(group) => {
                let span = generated_at(group.span());
                *group = Group::new(group.delimiter(), generated(&group.stream()));
                group.set_span(span);
            }
            token => token.set_span(generated_at(token.span())),
        }
        token
    };
    tokens.to_token_stream().into_iter().map(respan).collect()
}

/// Generates a `line!()` call that evaluates to the source line of `ident`.
///
/// `line!` returns the line of the outermost enclosing macro call. The generated call has the span of `ident`, so it
/// counts as the user's own code, outside any macro call.
pub(crate) fn line_of(ident: &Ident) -> TokenStream {
    quote_spanned!(ident.span()=> ::core::line!())
}
