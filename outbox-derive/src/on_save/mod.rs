//! `#[on_save]`, on a function or on an `impl ActiveModelBehavior`.

mod attr;
mod check;
mod expand;
mod methods;
mod unique;

use proc_macro2::TokenStream;
use quote::quote;

use crate::internals::ctxt::Ctxt;
use crate::internals::function::parse_signature;

pub(crate) fn attribute(arguments: TokenStream, item: &TokenStream) -> TokenStream {
    let cx = Ctxt::new();
    let signature = parse_signature(item).ok().map(|(_, signature)| signature);
    let attrs = attr::Attrs::parse(&cx, arguments, signature.is_some());
    let krate = attrs.krate();
    let alias = attrs.entity.get().filter(|entity| check::is_alias(entity)).cloned();
    let on_save = check::check(&cx, attrs, signature.as_ref(), item);
    match cx.finish(on_save) {
        Ok(on_save) => expand::expand(&on_save, &krate),
        Err((errors, checked)) => {
            // With the item and its hooks, the entity causes no further errors.
            let code = checked.map_or_else(
                || expand::fallback(item, alias.as_ref(), &krate),
                |on_save| expand::expand(&on_save, &krate),
            );
            let errors = errors.to_compile_error();
            quote!(#code #errors)
        }
    }
}
