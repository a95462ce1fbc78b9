//! Checks the signature of a handler.

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use syn::{FnArg, GenericParam, LitStr, PatType, Path, ReturnType, Safety, Signature, Token, Type};

use super::attr::Attrs;
use super::limits::Rate;
use crate::internals::builtin::conditions;
use crate::internals::ctxt::Ctxt;
use crate::internals::names::kebab;
use crate::internals::types::{path_of, ungroup};

/// A validated `#[handler]` function with its settings.
pub(super) struct Handler<'a> {
    pub(super) id: LitStr,
    pub(super) krate: Path,
    pub(super) function: &'a Ident,
    pub(super) event: &'a Type,
    pub(super) output: &'a Type,
    /// The handler function's parameters that follow the event parameter.
    pub(super) arguments: Vec<Argument<'a>>,
    pub(super) is_independent: bool,
    pub(super) timeout_millis: Option<u64>,
    pub(super) max_running: Option<usize>,
    pub(super) rate: Option<Rate>,
    pub(super) batch_size: Option<usize>,
}

/// An extractor parameter of a handler function: the type to extract, and how the value is passed to the function.
pub(super) struct Argument<'a> {
    pub(super) owned: &'a Type,
    pub(super) passed: Passed,
    /// The `#[cfg]` attributes for each piece of code that belongs to this parameter.
    pub(super) cfg: TokenStream,
}

#[derive(Clone, Copy)]
pub(super) enum Passed {
    ByValue,
    ByReference(Option<Token![mut]>),
}

impl<'a> Argument<'a> {
    fn new(argument: &'a PatType) -> Self {
        let (owned, passed) = match ungroup(&argument.ty) {
            Type::Reference(reference) => (&*reference.elem, Passed::ByReference(reference.mutability)),
            owned => (owned, Passed::ByValue),
        };
        let conditions = conditions(&argument.attrs);
        Self { owned: ungroup(owned), passed, cfg: quote!(#(#[cfg(#conditions)])*) }
    }
}

pub(super) fn check<'a>(
    cx: &Ctxt,
    signature: &'a Signature,
    attrs: Attrs,
    default_crate: Path,
) -> Option<Handler<'a>> {
    let krate = attrs.krate(default_crate);
    if !attrs.id.is_given() {
        let name = kebab(&signature.ident.to_string());
        cx.error(
            &signature.ident,
            format_args!(
                "missing handler id: write `#[handler(id = \"<context>.{name}\")]`; progress is stored under the id, \
                 so keep it when you rename the function"
            ),
        );
    }
    check_qualifiers(cx, signature);
    check_generics(cx, signature);
    let output = output(cx, signature);
    let inputs = inputs(cx, signature);
    let event = event(cx, signature, inputs.first().map(|first| ungroup(&first.ty)));
    check_batch(cx, &attrs, event);
    Some(Handler {
        id: attrs.id.into_value()?,
        krate,
        function: &signature.ident,
        event: event?,
        output: output?,
        arguments: inputs.into_iter().skip(1).map(Argument::new).collect(),
        is_independent: attrs.independent.is_given(),
        timeout_millis: attrs.timeout.into_value(),
        max_running: attrs.max_running.into_value(),
        rate: attrs.rate.into_value(),
        batch_size: attrs.batch.into_value(),
    })
}

/// The compiler checks the reverse, that a handler with `batch` takes a `Batch`, because the type can have an alias.
fn check_batch(cx: &Ctxt, attrs: &Attrs, event: Option<&Type>) {
    if let Some(event) = event.filter(|event| is_batch(event) && !attrs.batch.is_given()) {
        cx.error(
            event,
            "a handler that takes a `Batch` needs its largest size; add `batch = 100` to `#[handler(…)]`",
        );
    }
    if let Some(rate) = attrs.rate.get().filter(|_| attrs.batch.is_given()) {
        cx.error_at(
            rate.span,
            "`rate` is for single events, and this handler takes batches; remove `rate` or `batch`",
        );
    }
}

/// Whether the type is written `Batch<…>`. An event that is named `Batch` has no type arguments.
fn is_batch(ty: &Type) -> bool {
    let last = path_of(ty).and_then(|path| path.segments.last());
    last.is_some_and(|last| last.ident == "Batch" && !last.arguments.is_none())
}

fn check_qualifiers(cx: &Ctxt, signature: &Signature) {
    if signature.asyncness.is_none() {
        cx.error(signature.fn_token, "a handler must be an `async fn`");
    }
    if let Safety::Unsafe(token) = &signature.safety {
        cx.error(token, "a handler can't be `unsafe`, because the relay calls it from safe code");
    }
    if let Some(variadic) = &signature.variadic {
        cx.error(variadic.dots, "a handler can't be variadic");
    }
}

fn check_generics(cx: &Ctxt, signature: &Signature) {
    let (lifetimes, others): (Vec<_>, Vec<_>) =
        signature.generics.params.iter().partition(|param| matches!(param, GenericParam::Lifetime(_)));
    for param in others {
        cx.error(
            param,
            format_args!(
                "`#[handler]` can't register a generic function; register it for each type with \
                 `Router::builder().on(id, {}::<...>)`",
                signature.ident
            ),
        );
    }
    for param in lifetimes {
        cx.error(
            param,
            "a handler can't have lifetime parameters; write `&T`, which is valid for the whole call",
        );
    }
}

fn output<'a>(cx: &Ctxt, signature: &'a Signature) -> Option<&'a Type> {
    const EXPECTED: &str =
        "a handler must return `Result<(), E>`, where `E` is `HandlerError` or another error type";
    match &signature.output {
        ReturnType::Default => cx.error(&signature.ident, EXPECTED),
        ReturnType::Type(_, ty) if matches!(ungroup(ty), Type::Tuple(tuple) if tuple.elems.is_empty()) => {
            cx.error(ty, EXPECTED);
        }
        ReturnType::Type(_, ty) => return Some(ty),
    }
    None
}

/// The arguments, in order.
fn inputs<'a>(cx: &Ctxt, signature: &'a Signature) -> Vec<&'a PatType> {
    let mut arguments = Vec::new();
    for input in &signature.inputs {
        match input {
            FnArg::Receiver(receiver) => {
                cx.error(
                    receiver,
                    "a handler can't take `self`; write a free function, and take the value as `State<T>`",
                );
            }
            FnArg::Typed(argument) => {
                if matches!(Argument::new(argument).owned, Type::ImplTrait(_)) {
                    cx.error(&argument.ty, "`impl Trait` isn't allowed here; write the concrete type");
                }
                arguments.push(argument);
            }
        }
    }
    arguments
}

fn event<'a>(cx: &Ctxt, signature: &Signature, first: Option<&'a Type>) -> Option<&'a Type> {
    match first {
        None => cx
            .error(&signature.ident, "missing event: the first argument of a handler is the event, by value"),
        Some(Type::Reference(reference)) => {
            cx.error(reference, "a handler takes the event by value; remove the `&`");
        }
        Some(event) => return Some(event),
    }
    None
}
