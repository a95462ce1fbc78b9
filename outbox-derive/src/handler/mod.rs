//! `#[handler]`.

mod attr;
mod check;
mod expand;
mod limits;

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Attribute, Error, FnArg, Path, Signature};

use crate::internals::builtin::{allow_deprecated, conditions};
use crate::internals::ctxt::Ctxt;
use crate::internals::function::parse_signature;

/// Emits the unchanged function, also after a mistake, so that its callers get no follow-up errors.
pub(crate) fn attribute(arguments: &TokenStream, item: &TokenStream, default_crate: &Path) -> TokenStream {
    let code = match parse_signature(item) {
        Ok((attributes, signature)) => register(arguments, &attributes, signature, default_crate),
        Err(error) => Error::new(error.span(), "`#[handler]` needs an `async fn`").to_compile_error(),
    };
    quote!(#item #code)
}

fn register(
    arguments: &TokenStream,
    attributes: &[Attribute],
    mut signature: Signature,
    default_crate: &Path,
) -> TokenStream {
    // A `cfg` on the first parameter decides which parameter is the event, so each case has its own code and errors.
    if let Some(FnArg::Typed(first)) = signature.inputs.first_mut()
        && let conditions @ [_, ..] = &conditions(&first.attrs)[..]
    {
        first.attrs.clear();
        let with = register(arguments, attributes, signature.clone(), default_crate);
        signature.inputs = signature.inputs.into_iter().skip(1).collect();
        let without = register(arguments, attributes, signature, default_crate);
        return quote! {
            #(#[cfg(#conditions)])*
            const _: () = { #with };
            #[cfg(not(all(true #(, #conditions)*)))]
            const _: () = { #without };
        };
    }
    let cx = Ctxt::new();
    let attrs = attr::Attrs::parse(&cx, arguments.clone());
    let handler = check::check(&cx, &signature, attrs, default_crate.clone());
    match cx.finish(handler) {
        Ok(handler) => expand::expand(&handler, allow_deprecated(attributes).as_ref()),
        Err((errors, _)) => errors.to_compile_error(),
    }
}
