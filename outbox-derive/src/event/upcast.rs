//! `upcast_from` and `upcast_json`: how an event reads its older versions.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::parse::{Parse, ParseStream, Parser as _};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned as _;
use syn::{Error, LitInt, Path, Result, Token, Type, parenthesized, token};

use crate::internals::ctxt::Ctxt;
use crate::internals::setting::Setting;
use crate::internals::span::{generated, generated_at};

pub(super) enum Upcast {
    /// No conversion is declared, so the event type deserializes only payloads of its own version.
    None,
    /// The event is converted from the type of its previous version, which may read older versions in turn.
    From(Box<Type>),
    /// Functions convert the JSON of older versions, whose types no longer exist. The steps are sorted by version.
    Json(Vec<Step>),
}

/// A function that converts the JSON of one version to the next.
pub(super) struct Step {
    version: u16,
    span: Span,
    function: Path,
}

/// Parses an event version, which must be from 1 to 65535.
pub(super) fn version(literal: &LitInt) -> Result<u16> {
    let version = literal.base10_parse().ok().filter(|version| *version > 0);
    version.ok_or_else(|| Error::new(literal.span(), "a version must be an integer from 1 to 65535"))
}

const STEPS_EXPECTED: &str =
    "`upcast_json` needs a function for each older version; write `upcast_json(1 = from_v1)`";

/// Parses a list such as `(1 = from_v1, 2 = from_v2)`, which maps old event versions to their conversion functions.
pub(super) fn parse_steps(cx: &Ctxt, setting: &Setting<'_>) -> Result<Vec<Step>> {
    let input = setting.rest();
    input.peek(token::Paren).ok_or_else(|| setting.error(STEPS_EXPECTED))?;
    let content;
    parenthesized!(content in input);
    // Consumes all of it, so that the rest isn't reported after a mistake.
    let content: TokenStream = content.parse()?;
    if content.is_empty() {
        return Err(setting.error(STEPS_EXPECTED));
    }
    let mut steps: Vec<Step> = Vec::new();
    for step in Punctuated::<Step, Token![,]>::parse_terminated.parse2(content)? {
        if steps.iter().any(|other| other.version == step.version) {
            cx.error_at(step.span, format_args!("version {} has two functions; remove one", step.version));
        }
        steps.push(step);
    }
    steps.sort_by_key(|step| step.version);
    Ok(steps)
}

impl Parse for Step {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let expected = |error: Error| Error::new(error.span(), STEPS_EXPECTED);
        let literal: LitInt = input.parse().map_err(expected)?;
        let version = version(&literal)?;
        input.parse::<Token![=]>().map_err(expected)?;
        let function = input.parse().map_err(expected)?;
        Ok(Self { version, span: literal.span(), function })
    }
}

pub(super) fn check(cx: &Ctxt, from: Option<Type>, steps: Option<Vec<Step>>, version: Option<u16>) -> Upcast {
    let Some(steps) = steps else {
        return from.map_or(Upcast::None, |previous| Upcast::From(Box::new(previous)));
    };
    if let Some(previous) = from {
        let previous = quote!(#previous).to_string().replace(' ', "");
        cx.error_at(
            steps[0].span,
            format_args!(
                "`upcast_json` can't be combined with `upcast_from = {previous}`; put it on the oldest type of the \
                 chain"
            ),
        );
    } else if let Some(version) = version {
        for step in steps.iter().filter(|step| step.version >= version) {
            cx.error_at(
                step.span,
                format_args!(
                    "version {} isn't older than this event, which has version {version}",
                    step.version
                ),
            );
        }
    }
    Upcast::Json(steps)
}

/// The generated code with which an event type converts (upcasts) payloads of its older versions.
pub(super) struct Code {
    /// The generated `OutboxEvent::reader` method, or `None` to use the trait's default.
    pub(super) reader: Option<TokenStream>,
    /// The expression that decodes an older version.
    pub(super) decode_older: TokenStream,
    /// Generated constants and assertions that go outside the `OutboxEvent` impl.
    pub(super) items: Option<TokenStream>,
}

pub(super) fn expand(upcast: &Upcast, event: &Ident, name: &str, version: u16) -> Code {
    match upcast {
        Upcast::None => Code {
            reader: None,
            // With `Self::NAME`, a type that isn't a payload would be reported twice.
            decode_older: quote! {
                __o::Err(__o::DecodeError::unsupported_version(__o::EventName::new(#name, #version), __version))
            },
            items: None,
        },
        Upcast::From(previous) => from(previous, event, name, version),
        Upcast::Json(steps) => json(steps),
    }
}

fn from(previous: &Type, event: &Ident, name: &str, version: u16) -> Code {
    // All errors about the type are reported once, at its name in the attribute.
    let span = generated_at(previous.span());
    let previous = generated(previous);
    let chain = quote_spanned!(span=> __o::Chain::of::<#previous>());
    let other_event = format!(
        "`upcast_from` of {name}.v{version} is a different event; use an older version of the same event, or add the \
         other event's name as `alias`"
    );
    let not_older = format!("`upcast_from` of {name}.v{version} isn't an older version");
    let assert_same = quote_spanned!(span=> ::core::assert!(__CHAIN.is_same_event, #other_event));
    let assert_older = quote_spanned!(span=> ::core::assert!(__CHAIN.is_older, #not_older));
    Code {
        reader: Some(quote! {
            fn reader(version: u16) -> __o::Option<__o::PayloadReader> {
                if version == #version { __o::PayloadReader::itself::<Self>() } else { (__CHAIN.reader)(version) }
            }
        }),
        decode_older: quote!((__CHAIN.decode)(__version, __payload)),
        items: Some(quote! {
            const __CHAIN: __o::Chain<#event> = #chain;
            const _: () = {
                #assert_same;
                #assert_older;
            };
        }),
    }
}

fn json(steps: &[Step]) -> Code {
    let versions = steps.iter().map(|step| step.version);
    let functions = steps.iter().map(|Step { version, function, .. }| {
        let function = generated(function);
        quote!((#version, |__payload| __o::JsonUpcast::upcast(#function, __payload)))
    });
    Code {
        reader: Some(quote! {
            fn reader(version: u16) -> __o::Option<__o::PayloadReader> {
                match version {
                    Self::EVENT_VERSION => __o::PayloadReader::itself::<Self>(),
                    #(#versions)|* => __o::PayloadReader::functions::<Self>(),
                    _ => __o::None,
                }
            }
        }),
        decode_older: quote!(__o::upcast_json(__version, __payload, &[#(#functions),*])),
        items: None,
    }
}
