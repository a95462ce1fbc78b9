//! The setting `headers(name = column, …)` of aggregates and entities.

use proc_macro2::{Ident, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::parse::{Parse, ParseStream, Parser as _};
use syn::punctuated::Punctuated;
use syn::{Error, LitStr, Result, Token, parenthesized, token};

use super::setting::Setting;
use super::span::generated_at;

const EXAMPLE: &str =
    "write `headers(tenant = tenant_id)`, with the name of a header and a field of the model";

/// The headers that events get from columns.
pub(crate) struct ColumnHeaders(Vec<ColumnHeader>);

struct ColumnHeader {
    name: LitStr,
    field: Ident,
}

impl Parse for ColumnHeader {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let name = if input.peek(LitStr) {
            input.parse()?
        } else {
            let name = Ident::parse_any(input)?;
            LitStr::new(&name.unraw().to_string(), name.span())
        };
        input.parse::<Token![=]>()?;
        Ok(Self { name, field: input.parse()? })
    }
}

impl ColumnHeaders {
    pub(crate) fn parse(setting: &Setting<'_>) -> Result<Self> {
        let malformed = || setting.error(format_args!("invalid `headers`; {EXAMPLE}"));
        setting.rest().peek(token::Paren).ok_or_else(malformed)?;
        let list;
        parenthesized!(list in setting.rest());
        // Parsed apart from the attribute, so that syn doesn't also report the tokens after a mistake.
        let list: TokenStream = list.parse()?;
        let parser = Punctuated::<ColumnHeader, Token![,]>::parse_terminated;
        let headers = parser.parse2(list).ok().filter(|headers| !headers.is_empty());
        let headers = Vec::from_iter(headers.ok_or_else(malformed)?);
        for (index, ColumnHeader { name, .. }) in headers.iter().enumerate() {
            let text = name.value();
            let problem =
                if text.is_empty() || !text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
                    "is invalid; use letters, digits, `-`, `_` and `.`"
                } else if text.starts_with("outbox-") {
                    "is reserved for the library; choose one without `outbox-`"
                } else if headers[..index].iter().any(|earlier| earlier.name.value() == text) {
                    "is given twice; remove one"
                } else {
                    continue;
                };
            return Err(Error::new(name.span(), format!("the header name {text:?} {problem}")));
        }
        Ok(Self(headers))
    }

    /// Generates the associated constant `HEADERS`.
    pub(crate) fn constant(&self) -> TokenStream {
        let pairs = self.0.iter().map(|ColumnHeader { name, field }| {
            let field = field.unraw().to_string();
            quote!((#name, #field))
        });
        quote!(const HEADERS: &'static [(&'static str, &'static str)] = &[#(#pairs),*];)
    }

    /// Generates items that compile only if the model has the fields.
    pub(crate) fn check_fields(&self, model: &impl ToTokens) -> TokenStream {
        let check = |ColumnHeader { field, .. }: &ColumnHeader| {
            quote_spanned! {generated_at(field.span())=>
                const _: fn(&#model) = |model| { let _ = &model.#field; };
            }
        };
        self.0.iter().map(check).collect()
    }
}
