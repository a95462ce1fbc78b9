//! The traits of an entity with events.

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;
use syn::{Attribute, ImplItem, Path};

use super::check::{OnSave, Settings};
use super::{methods, unique};
use crate::internals::builtin::conditions;
use crate::internals::headers::ColumnHeaders;
use crate::internals::span::generated_at;

const HOOKS: [&str; 4] = ["before_save", "after_save", "before_delete", "after_delete"];

pub(super) fn expand(on_save: &OnSave, krate: &Path) -> TokenStream {
    let OnSave { item, function, block, settings, .. } = on_save;
    let is_hook = |item: &&ImplItem| matches!(item, ImplItem::Fn(hook) if HOOKS.iter().any(|name| hook.sig.ident == name));
    let (own, others): (Vec<_>, Vec<_>) = block.items.iter().partition(is_hook);
    let is_async_trait = |attribute: &&Attribute| {
        attribute.path().segments.last().is_some_and(|last| last.ident == "async_trait")
    };
    let (async_trait, attributes): (Vec<_>, Vec<_>) = block.attrs.iter().partition(is_async_trait);
    let async_trait = async_trait.first().map_or_else(|| quote!(#[__o::async_trait]), |own| quote!(#own));
    let behavior = block.trait_.as_ref().map(|(path, _)| path);
    let active = &block.self_ty;
    let model = on_save.path("Model");
    let has_hooks = has_hooks(&own);
    let own = own.into_iter().map(as_own_hook);
    // A function of another type is reported at its name.
    let raise = quote_spanned! {generated_at(function.span())=>
        let __raise: fn(__o::Change<'_, #model>, &mut __o::EventBuffer<#model>) = #function;
    };
    let entity = settings.as_ref().map(|settings| entity(on_save, settings));
    let same_entity = on_save.alias.as_ref().map(|alias| {
        let entity = on_save.path("Entity");
        quote_spanned!(generated_at(alias.span())=> const _: fn(#alias) -> #entity = |entity| entity;)
    });
    let hooks = hooks(on_save);
    let methods = methods::expand(on_save);
    let code = quote! {
        #(#attributes)*
        const _: () = {
            use #krate::__private as __o;

            impl __o::UseOneOnSaveFunctionPerEntity for #active {}

            #entity
            #same_entity

            #async_trait
            impl __o::OwnHooks for #active {
                const HAS_HOOKS: bool = #has_hooks;

                fn raise_events(__change: __o::Change<'_, #model>, __events: &mut __o::EventBuffer<#model>) {
                    #raise
                    __raise(__change, __events);
                }

                #(#own)*
            }

            #[__o::async_trait]
            impl #behavior for #active {
                #(#others)*
                #hooks
            }

            __o::inventory::submit!(__o::on_save::Registered::of::<<#model as __o::ModelTrait>::Entity>());

            #methods
        };
    };
    let code = unique::unless_repeated(on_save, code);
    quote!(#item #code)
}

/// Generates the code for an invalid attribute. An entity that is named by an alias still gets `ActiveModelBehavior`,
/// which SeaORM requires.
pub(super) fn fallback(item: &TokenStream, alias: Option<&Path>, krate: &Path) -> TokenStream {
    let private = quote!(#krate::__private);
    let behavior = alias.map(|alias| quote!(impl #private::ActiveModelBehavior for <#alias as #private::EntityTrait>::ActiveModel {}));
    quote!(#item #behavior)
}

/// Generates an expression that is true if any of the hooks is compiled in.
fn has_hooks(hooks: &[&ImplItem]) -> TokenStream {
    let conditions = hooks.iter().map(|hook| match hook {
        ImplItem::Fn(hook) => conditions(&hook.attrs),
        _ => Vec::new(),
    });
    let each = conditions.map(|conditions| quote!(all(#(#conditions),*)));
    quote!(::core::cfg!(any(#(#each),*)))
}

/// Renames an application's hook for the `OwnHooks` trait: `before_save` becomes `own_before_save`.
fn as_own_hook(item: &ImplItem) -> ImplItem {
    let mut item = item.clone();
    if let ImplItem::Fn(hook) = &mut item {
        hook.sig.ident = format_ident!("own_{}", hook.sig.ident);
    }
    item
}

fn entity(
    on_save: &OnSave,
    Settings { name, tables, version, is_numbered, headers }: &Settings,
) -> TokenStream {
    let entity = on_save.path("Entity");
    let model = on_save.path("Model");
    let tables = tables.as_ref().map(|tables| quote!(const TABLES: __o::TableNames = #tables;));
    let column = version.as_ref().map(|column| {
        let name = column.unraw().to_string();
        quote!(const VERSION_COLUMN: __o::Option<&'static str> = __o::Some(#name);)
    });
    let check = version.as_ref().map(|column| {
        quote_spanned! {generated_at(column.span())=>
            const _: fn(#model) -> __o::Option<i64> = |model| __o::version_number(model.#column);
        }
    });
    let header_fields = headers.as_ref().map(|headers| headers.check_fields(&model));
    let headers = headers.as_ref().map(ColumnHeaders::constant);
    quote! {
        impl __o::OutboxEntity for #entity {
            const NAME: &'static str = #name;
            const NUMBERED: bool = #is_numbered;
            #tables
            #column
            #headers
        }

        #check
        #header_fields
    }
}

fn hooks(on_save: &OnSave) -> TokenStream {
    let model = on_save.path("Model");
    quote! {
        async fn before_save<C: __o::ConnectionTrait>(self, db: &C, insert: bool) -> __o::Result<Self, __o::DbErr> {
            __o::on_save::hooks::before_save::<Self::Entity>(self, db, insert).await
        }

        async fn after_save<C: __o::ConnectionTrait>(model: #model, db: &C, insert: bool) -> __o::Result<#model, __o::DbErr> {
            __o::on_save::hooks::after_save::<Self::Entity>(model, db, insert).await
        }

        async fn before_delete<C: __o::ConnectionTrait>(self, db: &C) -> __o::Result<Self, __o::DbErr> {
            __o::on_save::hooks::before_delete::<Self::Entity>(self, db).await
        }

        async fn after_delete<C: __o::ConnectionTrait>(self, db: &C) -> __o::Result<Self, __o::DbErr> {
            __o::on_save::hooks::after_delete::<Self::Entity>(self, db).await
        }
    }
}
