//! `#[on_save]`.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{
    Attribute, Error, ExprPath, Ident, ImplItem, ItemImpl, Result, Type, TypePath, parse2,
    spanned::Spanned as _,
};

use crate::internals::span::generated_at;

const HOOKS: [&str; 4] = ["before_save", "after_save", "before_delete", "after_delete"];

pub(crate) fn attribute(arguments: TokenStream, item: &TokenStream) -> TokenStream {
    expand(arguments, item).unwrap_or_else(|error| {
        // With the item itself, the entity causes no further errors.
        let error = error.to_compile_error();
        quote!(#item #error)
    })
}

fn expand(arguments: TokenStream, item: &TokenStream) -> Result<TokenStream> {
    let function: ExprPath = parse2(arguments).map_err(|error| {
        Error::new(error.span(), "name the function that raises the events: `#[on_save(user_events)]`")
    })?;
    let misplaced = |span| Error::new(span, "put `#[on_save]` on `impl ActiveModelBehavior for ActiveModel`");
    let block: ItemImpl = parse2(item.clone()).map_err(|error| misplaced(error.span()))?;
    let is_behavior =
        |path: &syn::Path| path.segments.last().is_some_and(|last| last.ident == "ActiveModelBehavior");
    let behavior = block.trait_.as_ref().map(|(path, _)| path).filter(|path| is_behavior(path));
    let (Some(behavior), Some(model)) = (behavior, model_of(&block.self_ty)) else {
        return Err(misplaced(block.self_ty.span()));
    };
    let is_hook = |item: &&ImplItem| matches!(item, ImplItem::Fn(hook) if HOOKS.iter().any(|name| hook.sig.ident == name));
    let (own, others): (Vec<_>, Vec<_>) = block.items.iter().partition(is_hook);
    let is_async_trait = |attribute: &&Attribute| {
        attribute.path().segments.last().is_some_and(|last| last.ident == "async_trait")
    };
    let (async_trait, attributes): (Vec<_>, Vec<_>) = block.attrs.iter().partition(is_async_trait);
    let async_trait = async_trait.first().map_or_else(|| quote!(#[__o::async_trait]), |own| quote!(#own));
    let (active, hooks, methods) =
        (&block.self_ty, hooks(&function, &model), methods(&block.self_ty, &model));
    Ok(quote! {
        #(#attributes)*
        const _: () = {
            use ::outbox_seaorm::__private as __o;

            #async_trait
            impl __o::OwnHooks for #active {
                #(#own)*
            }

            #[__o::async_trait]
            impl #behavior for #active {
                #(#others)*
                #hooks
            }

            #methods
        };
    })
}

/// The type `Model` beside an `ActiveModel`. An inherent method needs its name.
fn model_of(active: &Type) -> Option<TypePath> {
    let Type::Path(active) = active else { return None };
    let mut model = active.clone();
    let last = model.path.segments.last_mut().filter(|last| last.ident == "ActiveModel")?;
    last.ident = Ident::new("Model", generated_at(last.ident.span()));
    Some(model)
}

fn hooks(function: &ExprPath, model: &TypePath) -> TokenStream {
    let hooks = quote_spanned!(generated_at(function.span())=> __o::Hooks::<<#model as __o::ModelTrait>::Entity>(#function));
    quote! {
        async fn before_save<C: __o::ConnectionTrait>(self, db: &C, insert: bool) -> __o::Result<Self, __o::DbErr> {
            #hooks.before_save(self, db, insert).await
        }

        async fn after_save<C: __o::ConnectionTrait>(model: #model, db: &C, insert: bool) -> __o::Result<#model, __o::DbErr> {
            #hooks.after_save(model, db, insert).await
        }

        async fn before_delete<C: __o::ConnectionTrait>(self, db: &C) -> __o::Result<Self, __o::DbErr> {
            #hooks.before_delete(self, db).await
        }

        async fn after_delete<C: __o::ConnectionTrait>(self, db: &C) -> __o::Result<Self, __o::DbErr> {
            let model = __o::TryIntoModel::try_into_model(::core::clone::Clone::clone(&self))?;
            #hooks.after_delete(self, model, db).await
        }
    }
}

/// Rust prefers these to the methods of SeaORM's traits, so callers get a transaction without a change.
fn methods(active: &Type, model: &TypePath) -> TokenStream {
    let method = |name: TokenStream, output: TokenStream| {
        quote! {
            /// SeaORM's method of this name, in one transaction with its events.
            pub async fn #name<C: __o::TransactionTrait>(self, db: &C) -> __o::Result<#output, __o::DbErr> {
                __o::atomically(db, |tx| __o::ActiveModelTrait::#name(self, tx)).await
            }
        }
    };
    let methods = [
        method(quote!(insert), quote!(#model)),
        method(quote!(update), quote!(#model)),
        method(quote!(save), quote!(Self)),
        method(quote!(delete), quote!(__o::DeleteResult)),
    ];
    quote! {
        #[allow(dead_code, unreachable_pub, clippy::missing_errors_doc, clippy::same_name_method)]
        impl #active {
            #(#methods)*

            /// SeaORM's method of this name, in one transaction with its events.
            pub async fn update_without_returning<C: __o::TransactionTrait>(self, db: &C) -> __o::Result<__o::UpdateResult, __o::DbErr> {
                // The hook writes the row, so SeaORM would count none.
                let mut result = <__o::UpdateResult as __o::Default>::default();
                result.rows_affected = __o::From::from(__o::is_changed(&self));
                __o::atomically(db, |tx| __o::ActiveModelTrait::update_without_returning(self, tx)).await?;
                __o::Ok(result)
            }
        }

        #[allow(dead_code, unreachable_pub, clippy::missing_errors_doc, clippy::same_name_method)]
        impl #model {
            /// SeaORM's method of this name, in one transaction with its events.
            pub async fn delete<C: __o::TransactionTrait>(self, db: &C) -> __o::Result<__o::DeleteResult, __o::DbErr> {
                <#active as __o::From<Self>>::from(self).delete(db).await
            }
        }
    }
}
