//! The generated code of a handler.

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::spanned::Spanned as _;

use super::check::{Argument, Handler, Passed};
use super::limits::Rate;
use crate::internals::span::{generated, generated_at, line_of};

/// Generates an implementation of `HandlerFn` that calls the function, and registers it.
///
/// The blanket implementation for functions would work too, but it reports every mistake as "not a handler". Here the
/// compiler checks each argument separately and reports errors at its type.
pub(super) fn expand(handler: &Handler<'_>, allow: Option<&TokenStream>) -> TokenStream {
    let Handler { id, krate, function, event, arguments, .. } = handler;
    let call = call(handler);
    let requires = (!arguments.is_empty()).then(|| requires(arguments));
    let line = line_of(function);
    let install = install(handler, &line);
    quote! {
        #allow
        const _: () = {
            use #krate::__private as __o;

            struct __Handler;

            impl __o::HandlerFn<#event, ()> for __Handler {
                #call
                #requires
            }

            __o::inventory::submit! {
                __o::HandlerDescriptor {
                    id: #id,
                    module: ::core::module_path!(),
                    file: ::core::file!(),
                    line: #line,
                    install: |builder| #install,
                }
            }
        };
    }
}

/// Generates the expression that adds the handler and its settings to `builder`.
fn install(handler: &Handler<'_>, line: &TokenStream) -> TokenStream {
    let Handler { id, event, .. } = handler;
    let location = quote!(__o::CodeLocation::new(::core::file!(), #line));
    let span = generated_at(event.span());
    let install = if let Some(size) = handler.batch_size {
        let function = quote_spanned!(span=> __o::RouterBuilder::install_batch::<#event, _, _>);
        quote!(#function(builder, #id, #location, #size, __Handler))
    } else {
        let function = quote_spanned!(span=> __o::RouterBuilder::install_set::<#event, _, _>);
        quote!(#function(builder, #id, #location, __Handler))
    };
    let settings = settings(handler);
    if settings.is_empty() {
        return install;
    }
    quote!({
        #install;
        __o::RouterBuilder::install_defaults(builder, |router| router #settings);
    })
}

/// Generates a call of the router's method for each setting.
fn settings(handler: &Handler<'_>) -> TokenStream {
    let id = &handler.id;
    let duration = |millis: u64| quote!(::core::time::Duration::from_millis(#millis));
    let independent = handler.is_independent.then(|| quote!(.independent(#id)));
    let timeout = handler.timeout_millis.map(duration).map(|limit| quote!(.timeout(#id, #limit)));
    let max_running = handler.max_running.map(|calls| quote!(.max_running(#id, #calls)));
    let rate = handler.rate.as_ref().map(|Rate { calls, period_millis, .. }| {
        let period = duration(*period_millis);
        quote!(.rate(#id, #calls, #period))
    });
    quote!(#independent #timeout #max_running #rate)
}

fn call(handler: &Handler<'_>) -> TokenStream {
    let Handler { function, event, output, arguments, .. } = handler;
    let names: Vec<Ident> = (1..=arguments.len()).map(|i| format_ident!("__a{i}")).collect();
    let is_batch = handler.batch_size.is_some();
    let built = arguments.iter().zip(&names).map(|(argument, name)| build(argument, name, is_batch));
    let passed = arguments.iter().zip(&names).map(|(argument, name)| pass(argument, name));
    let outcome = quote_spanned!(generated_at(output.span())=> __o::HandlerOutput::outcome(__outcome));
    // A future that isn't `Send` is reported at the function's name.
    let boxed = quote_spanned!(generated_at(function.span())=> ::std::boxed::Box::pin(__future));
    let function = generated(function);
    quote! {
        fn call(
            &self,
            __event: #event,
            __call: &__o::Call,
        ) -> __o::Result<__o::HandlerFuture, __o::HandlerError> {
            #(#built)*
            let __future = async move {
                let __outcome = #function(__event #(, #passed)*).await;
                #outcome
            };
            __o::Ok(#boxed)
        }
    }
}

fn build(argument: &Argument<'_>, name: &Ident, is_batch: bool) -> TokenStream {
    let mutability = match argument.passed {
        Passed::ByValue => None,
        Passed::ByReference(mutability) => mutability,
    };
    let ty = argument.owned;
    let span = generated_at(ty.span());
    let build = if is_batch {
        quote_spanned!(span=> __o::batch_argument::<#ty>(__call)?)
    } else {
        quote_spanned!(span=> <#ty as __o::FromMessage>::from_message(__call)?)
    };
    let cfg = &argument.cfg;
    quote!(#cfg let #mutability #name = #build;)
}

fn pass(argument: &Argument<'_>, name: &Ident) -> TokenStream {
    let cfg = &argument.cfg;
    match argument.passed {
        Passed::ByValue => quote!(#cfg #name),
        Passed::ByReference(mutability) => quote!(#cfg &#mutability #name),
    }
}

fn requires(arguments: &[Argument<'_>]) -> TokenStream {
    let requirements = arguments.iter().map(|Argument { owned: ty, cfg, .. }| {
        quote_spanned!(generated_at(ty.span())=> #cfg <#ty as __o::FromMessage>::requires())
    });
    quote! {
        fn requires() -> ::std::vec::Vec<__o::Requirement> {
            let requirements: [::std::vec::Vec<__o::Requirement>; _] = [#(#requirements),*];
            ::core::iter::Iterator::collect(::core::iter::Iterator::flatten(
                ::core::iter::IntoIterator::into_iter(requirements),
            ))
        }
    }
}
