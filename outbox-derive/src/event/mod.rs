//! `#[derive(OutboxEvent)]`.

mod attr;
mod check;
mod expand;
mod fallback;
mod fields;
mod upcast;

use proc_macro2::TokenStream;
use syn::{DeriveInput, Path};

use crate::internals::builtin::{all_attributes, allow_deprecated};
use crate::internals::ctxt::Ctxt;

pub(crate) fn derive(input: &DeriveInput, default_crate: Path) -> TokenStream {
    let cx = Ctxt::new();
    let attrs = attr::Attrs::parse(&cx, input);
    let krate = attrs.krate(default_crate);
    let event = check::check(&cx, input, attrs, &krate);
    let allow = allow_deprecated(all_attributes(input));
    match cx.finish(event) {
        Ok(event) => expand::expand(&event, allow.as_ref()),
        Err((errors, _)) => fallback::expand(&errors, input, &krate, allow.as_ref()),
    }
}
