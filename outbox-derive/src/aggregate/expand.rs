//! The generated code of an aggregate.

use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::{ext::IdentExt as _, spanned::Spanned as _};

use super::check::{Aggregate, name};
use super::save;
use crate::internals::headers::ColumnHeaders;
use crate::internals::span::{generated, generated_at};

pub(super) fn expand(aggregate: &Aggregate<'_>) -> TokenStream {
    let Aggregate { ident, krate, allow_deprecated, .. } = aggregate;
    let traits = traits(aggregate);
    let new = new(aggregate);
    let events = events(aggregate);
    let save = save::methods(aggregate);
    let header_fields = aggregate.headers.as_ref().map(|headers| headers.check_fields(aggregate.parts.model));
    let agrees = quote_spanned! {generated_at(ident.span())=>
        #[allow(unused_imports)]
        use __o::WithoutEntity as _;

        ::core::assert!(
            __o::Settings::<#ident>::AGREE,
            "the aggregate and the `OutboxEntity` of its root differ in name, tables, version column, numbering or headers, so their events would lose their order or a header; make them equal"
        );
    };
    quote! {
        #allow_deprecated
        const _: () = {
            use #krate::__private as __o;

            #traits
            #agrees
            #header_fields

            __o::inventory::submit!(__o::on_save::RegisteredAggregate::of::<#ident>());

            // Few aggregates use all methods.
            #[allow(dead_code)]
            impl #ident {
                #new
                #events
                #save
            }
        };
    }
}

fn traits(aggregate: &Aggregate<'_>) -> TokenStream {
    let Aggregate { ident, name, tables, version, parts, .. } = aggregate;
    let root = parts.root;
    let root_ty = parts.root_ty;
    let model = parts.model;
    let tables = tables.as_ref().map_or_else(|| quote!(__o::TableNames::new()), generated);
    let numbered = aggregate.is_numbered.then(|| {
        quote!(
            const NUMBERED: bool = true;
        )
    });
    let version = version.as_ref().map(version_items);
    let headers = aggregate.headers.as_ref().map(ColumnHeaders::constant);
    let save = save::trait_methods(aggregate);
    let from = quote_spanned!(generated_at(model.span())=> __o::IntoActiveModel::into_active_model(model));
    quote! {
        // Fields can't be moved out of a type that implements `Drop`. So the root can't be saved without the raised
        // events, not even in the module that declares the struct.
        #[automatically_derived]
        impl __o::Drop for #ident {
            fn drop(&mut self) {}
        }

        #[automatically_derived]
        impl __o::From<#model> for #ident {
            fn from(model: #model) -> Self {
                Self::new(#from)
            }
        }

        #[automatically_derived]
        impl __o::Deref for #ident {
            type Target = #root_ty;

            fn deref(&self) -> &Self::Target {
                &self.#root
            }
        }

        #[automatically_derived]
        impl __o::DerefMut for #ident {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.#root
            }
        }

        #[automatically_derived]
        impl __o::Aggregate for #ident {
            type Model = #model;
            type Root = #root_ty;

            const AGGREGATE_TYPE: &'static str = #name;
            const TABLES: __o::TableNames = #tables;
            #version
            #numbered
            #headers
            #save
        }
    }
}

/// Generates the items of the `Aggregate` trait for a version column.
fn version_items(column: &Ident) -> TokenStream {
    let text = column.unraw().to_string();
    let span = generated_at(column.span());
    let number = quote_spanned!(span=> __o::version_number(saved.#column));
    quote! {
        const VERSION_COLUMN: __o::Option<&'static str> = __o::Some(#text);

        fn version(saved: &Self::Model) -> __o::Option<i64> {
            #number
        }
    }
}

fn new(aggregate: &Aggregate<'_>) -> TokenStream {
    let Aggregate { vis, parts, .. } = aggregate;
    let root = parts.root;
    let root_ty = parts.root_ty;
    let events = parts.events;
    let empty = quote_spanned!(generated_at(parts.events_ty.span())=> __o::Default::default());
    let others = parts.others.iter().map(|field| {
        let name = name(field);
        let default = quote_spanned!(generated_at(field.ty.span())=> __o::Default::default());
        quote!(#name: #default)
    });
    quote! {
        /// Creates an aggregate with this root and no events. All other fields have their default values.
        #[must_use]
        #vis fn new(#root: #root_ty) -> Self {
            Self { #root, #events: #empty #(, #others)* }
        }
    }
}

fn events(aggregate: &Aggregate<'_>) -> TokenStream {
    let Aggregate { vis, parts, .. } = aggregate;
    let events = parts.events;
    let model = parts.model;
    quote! {
        /// Raises an event, or a `Scheduled` one. Its id, time and payload are fixed now; the next save stores it.
        ///
        /// If the event is invalid, that save fails. Use `try_raise` to get the error immediately.
        #vis fn raise<E: __o::Raisable>(&mut self, event: E) {
            self.#events.raise(event);
        }

        /// Raises an event and returns its id.
        ///
        /// # Errors
        ///
        /// If the event can't be stored. Then it isn't raised.
        #vis fn try_raise<E: __o::Raisable>(&mut self, event: E) -> __o::Result<__o::MessageId, __o::EventError> {
            self.#events.try_raise(event)
        }

        /// Raises an event that needs generated values, such as a new primary key, and returns the event's id.
        ///
        /// The closure receives the saved model, inside the transaction. It runs again if a failed save is retried; the
        /// event's id and time stay the same.
        #vis fn raise_with<E: __o::Raisable>(
            &mut self,
            event: impl __o::Fn(&#model) -> E + __o::Send + __o::Sync + 'static,
        ) -> __o::MessageId {
            self.#events.raise_with(event)
        }

        /// The number of raised events that are not stored yet.
        #[must_use]
        #vis fn pending_events(&self) -> usize {
            self.#events.len()
        }

        /// Discards the raised events that are not stored yet.
        #vis fn discard_events(&mut self) {
            self.#events.discard();
        }

        /// Makes `clone` a compile error. Otherwise it would clone the root through `Deref`, without the raised events.
        #[doc(hidden)]
        #[allow(clippy::should_implement_trait, clippy::unused_self)]
        #vis fn clone(&self) -> Self
        where
            for<'__a> Self: __o::CloneableAggregate<'__a>,
        {
            ::core::unreachable!("aggregates can't be cloned")
        }
    }
}
