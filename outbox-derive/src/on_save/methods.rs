//! Generates inherent methods that shadow SeaORM's trait methods, so that existing calls use them unchanged.

use proc_macro2::TokenStream;
use quote::quote;

use super::check::OnSave;

pub(super) fn expand(on_save: &OnSave) -> TokenStream {
    let impls = [save_methods(on_save), link_methods(on_save), refused_writes(on_save)];
    quote! {
        #[allow(dead_code, unreachable_pub, unused_imports, clippy::missing_errors_doc, clippy::same_name_method, clippy::wildcard_imports)]
        const _: () = { #(#impls)* };
    }
}

/// Generates `insert`, `update`, `save` and `delete` methods that write the row and its events in one transaction.
fn save_methods(on_save: &OnSave) -> TokenStream {
    let active = &on_save.block.self_ty;
    let model = on_save.path("Model");
    let entity = quote!(<#model as __o::ModelTrait>::Entity);
    let method = |name: TokenStream, output: TokenStream| {
        quote! {
            /// SeaORM's method of this name, in one transaction with its events.
            pub async fn #name<C: __o::OutboxConnection>(self, db: &C) -> __o::Result<#output, __o::DbErr> {
                use __o::on_save::methods as __m;
                if __o::on_save::mock::is_mock(db) {
                    return __o::Box::pin(__o::on_save::mock::#name::<#entity>(self, db)).await;
                }
                __m::typed(__m::call(db, <Self as __o::OwnHooks>::HAS_HOOKS, __o::Box::new(move |tx, undo| {
                    __m::erased(__m::#name::<#entity>(self, tx, undo))
                })).await)
            }
        }
    };
    let methods = [
        method(quote!(insert), quote!(#model)),
        method(quote!(update), quote!(#model)),
        method(quote!(delete), quote!(__o::DeleteResult)),
        method(quote!(update_without_returning), quote!(__o::UpdateResult)),
    ];
    quote! {
        impl #active {
            #(#methods)*

            /// SeaORM's method of this name, in one transaction with its events.
            pub async fn save<C: __o::OutboxConnection>(self, db: &C) -> __o::Result<Self, __o::DbErr> {
                let has_key = __o::ActiveModelTrait::get_primary_key_value(&self).is_some();
                if has_key { self.update(db).await } else { self.insert(db).await }.map(__o::From::from)
            }
        }

        impl #model {
            /// SeaORM's method of this name, in one transaction with its events.
            pub async fn delete<C: __o::OutboxConnection>(self, db: &C) -> __o::Result<__o::DeleteResult, __o::DbErr> {
                <#active as __o::From<Self>>::from(self).delete(db).await
            }
        }
    }
}

/// Generates the methods with which SeaORM's `cascade_delete` deletes the junction rows of many-to-many relations.
///
/// A macro can't detect whether the entity has an `ActiveModelEx`. The generated code therefore defines a fallback
/// alias of that name, which a glob import of the entity's module shadows if the real type exists.
fn link_methods(on_save: &OnSave) -> TokenStream {
    let active = &on_save.block.self_ty;
    let module = on_save.module();
    let entity = quote!(<Self as __o::ActiveModelTrait>::Entity);
    quote! {
        type ActiveModelEx = #active;

        const _: () = {
            use #module *;

            impl ActiveModelEx {
                #[doc(hidden)]
                pub async fn delete_links<J, C>(&self, link: J, db: &C) -> __o::Result<__o::DeleteResult, __o::DbErr>
                where
                    J: __o::EntityTrait + __o::Related<#entity>,
                    C: __o::ConnectionTrait,
                {
                    __o::on_save::links::delete_links(self, link, db).await
                }

                #[doc(hidden)]
                pub async fn delete_links_self<J, C>(&self, link: J, db: &C) -> __o::Result<__o::DeleteResult, __o::DbErr>
                where
                    J: __o::EntityTrait,
                    #entity: __o::RelatedSelfVia<J>,
                    C: __o::ConnectionTrait,
                {
                    __o::on_save::links::delete_links_self(self, link, db).await
                }
            }
        };
    }
}

/// Generates functions that hide SeaORM's writes that bypass hooks. Each has a bound that nothing implements, so a call
/// doesn't compile. `for<'a>` defers the check of that bound from the definition to the call.
fn refused_writes(on_save: &OnSave) -> TokenStream {
    let entity = on_save.path("Entity");
    let refused =
        |name: TokenStream, generics: TokenStream, argument: Option<TokenStream>, output: TokenStream| {
            let (value, parameter) = argument.map(|ty| (quote!(value), quote!(value: #ty))).unzip();
            quote! {
                /// Doesn't compile, because SeaORM's function of this name stores no event.
                pub fn #name<#generics>(#parameter) -> __o::#output
                where
                    for<'a> Self: __o::refused::#name,
                {
                    <Self as __o::EntityTrait>::#name(#value)
                }
            }
        };
    let model = quote!(A: __o::ActiveModelTrait<Entity = Self>);
    let models = quote!(#model, I: __o::IntoIterator<Item = A>);
    let key =
        quote!(T: __o::Into<<<Self as __o::EntityTrait>::PrimaryKey as __o::PrimaryKeyTrait>::ValueType>);
    let functions = [
        refused(quote!(insert), model.clone(), Some(quote!(A)), quote!(Insert<A>)),
        refused(quote!(insert_many), models, Some(quote!(I)), quote!(InsertMany<A>)),
        refused(quote!(update), model.clone(), Some(quote!(A)), quote!(UpdateOne<A>)),
        refused(quote!(update_many), quote!(), None, quote!(UpdateMany<Self>)),
        refused(quote!(delete), model, Some(quote!(A)), quote!(DeleteOne<Self>)),
        refused(quote!(delete_many), quote!(), None, quote!(DeleteMany<Self>)),
    ];
    let delete_by_id = (!on_save.has_unique_id)
        .then(|| refused(quote!(delete_by_id), key, Some(quote!(T)), quote!(ValidatedDeleteOne<Self>)));
    quote! {
        impl #entity {
            #(#functions)*
            #delete_by_id
        }
    }
}
