//! Generates inherent methods that shadow SeaORM's trait methods, so that existing calls use them unchanged.

use proc_macro2::TokenStream;
use quote::quote;

use super::check::OnSave;

pub(super) fn expand(on_save: &OnSave) -> TokenStream {
    let impls = [save_methods(on_save), link_methods(on_save), deprecated_wrappers(on_save)];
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

const UPSERT: &str = "for an upsert, add `.on_conflict(unique_columns, updated_columns)` or \
    `.on_conflict_do_nothing_on(unique_columns)`, or pass your `OnConflict` to `.on_conflict_with(…)`";
const COUNT: &str = "and `.len()` for `.rows_affected`";

/// Generates deprecated wrappers of the SeaORM functions that bypass hooks, so that calling them causes a warning.
fn deprecated_wrappers(on_save: &OnSave) -> TokenStream {
    let entity = on_save.path("Entity");
    let warning = |instead: &str| {
        let note = format!(
            "it stores no event. Write {instead}. If it should have none, add `#[allow(deprecated)]`"
        );
        quote! {
            /// SeaORM's function of this name.
            #[deprecated(note = #note)]
        }
    };
    let insert =
        warning(&format!("`model.insert(db)`, or `Entity::insert_with_events([model]).exec(db)`; {UPSERT}"));
    let insert_many =
        warning(&format!("`Entity::insert_with_events(models).exec(db)`, which returns the rows; {UPSERT}"));
    let update = warning("`model.update(db)`");
    let update_many = warning(&format!("`Entity::update_with_events()`, {COUNT}"));
    let delete = warning("`model.delete(db)`");
    let delete_many = warning(&format!("`Entity::delete_with_events()`, {COUNT}"));
    let delete_by_id = warning(&format!("`Entity::delete_by_id_with_events(key)`, {COUNT}"));
    let delete_by_id = (!on_save.has_unique_id).then(|| {
        quote! {
            #delete_by_id
            pub fn delete_by_id<T>(key: T) -> __o::ValidatedDeleteOne<Self>
            where
                T: __o::Into<<<Self as __o::EntityTrait>::PrimaryKey as __o::PrimaryKeyTrait>::ValueType>,
            {
                <Self as __o::EntityTrait>::delete_by_id(key)
            }
        }
    });
    quote! {
        impl #entity {
            #insert
            pub fn insert<A: __o::ActiveModelTrait<Entity = Self>>(model: A) -> __o::Insert<A> {
                <Self as __o::EntityTrait>::insert(model)
            }

            #insert_many
            pub fn insert_many<A: __o::ActiveModelTrait<Entity = Self>, I: __o::IntoIterator<Item = A>>(models: I) -> __o::InsertMany<A> {
                <Self as __o::EntityTrait>::insert_many(models)
            }

            #update
            pub fn update<A: __o::ActiveModelTrait<Entity = Self>>(model: A) -> __o::UpdateOne<A> {
                <Self as __o::EntityTrait>::update(model)
            }

            #update_many
            pub fn update_many() -> __o::UpdateMany<Self> {
                <Self as __o::EntityTrait>::update_many()
            }

            #delete
            pub fn delete<A: __o::ActiveModelTrait<Entity = Self>>(model: A) -> __o::DeleteOne<Self> {
                <Self as __o::EntityTrait>::delete(model)
            }

            #delete_many
            pub fn delete_many() -> __o::DeleteMany<Self> {
                <Self as __o::EntityTrait>::delete_many()
            }

            #delete_by_id
        }
    }
}
