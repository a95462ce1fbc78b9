//! The calls of SeaORM's own methods, which belong to no trait, and the four methods that the user calls. Everything
//! else about saving is the same for every aggregate and isn't generated.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;

use super::check::Aggregate;
use crate::internals::span::generated_at;

/// Generates the methods of the `Aggregate` trait.
pub(super) fn trait_methods(aggregate: &Aggregate<'_>) -> TokenStream {
    let root = aggregate.parts.root;
    let events = aggregate.parts.events;
    let model = aggregate.parts.model;
    let span = generated_at(aggregate.parts.root_ty.span());
    let reload = aggregate.headers.as_ref().map(|_| {
        quote_spanned!(span=> let deleted = __o::reload_header_columns::<Self>(tx, &root, deleted).await?;)
    });
    // These methods are resolved on the type of the root, so they run the hooks of an `ActiveModel` and save the
    // children of an `ActiveModelEx`. For a loaded root, `Save` calls SeaORM's `save` and not `update`: an
    // `ActiveModelEx` applies the same operation to its children, and updating a new child fails. A deleted row can't
    // be read back, so its events receive the root as it was.
    let saved = quote_spanned! {span=>
        let saved: #model = match operation {
            __o::Operation::Insert => root.insert(tx).await?,
            __o::Operation::Update => root.update(tx).await?,
            __o::Operation::Save => root.save(tx).await?.try_into_model()?,
            __o::Operation::Delete => {
                let deleted = root.clone().try_into_model()?;
                #reload
                __o::require_deleted::<Self>(&root.delete(tx).await?)?;
                deleted
            }
        };
    };
    quote! {
        fn parts(aggregate: &Self) -> (&Self::Root, &__o::EventBuffer<Self::Model>) {
            (&aggregate.#root, &aggregate.#events)
        }

        fn parts_mut(aggregate: &mut Self) -> (&mut Self::Root, &mut __o::EventBuffer<Self::Model>) {
            (&mut aggregate.#root, &mut aggregate.#events)
        }

        async fn write_root<__T: __o::ConnectionTrait + __o::TransactionTrait>(
            root: Self::Root,
            tx: &__T,
            operation: __o::Operation,
        ) -> __o::Result<Self::Model, __o::SaveError> {
            #[allow(unused_imports)]
            use __o::prelude::*;
            #saved
            __o::Ok(saved)
        }
    }
}

/// Generates the aggregate's inherent `insert`, `update`, `save` and `delete` methods.
pub(super) fn methods(aggregate: &Aggregate<'_>) -> TokenStream {
    let vis = aggregate.vis;
    quote! {
        /// Inserts the root and stores the raised events, in one transaction. Within your own transaction it uses a
        /// savepoint. Returns the stored model.
        ///
        /// # Errors
        ///
        /// If anything can't be written. Then nothing is stored; root and events are kept, so you can try again.
        #vis async fn insert<C: __o::OutboxConnection>(&mut self, db: &C) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Insert).await
        }

        /// Updates the root and stores the raised events, in one transaction. Within your own transaction it uses a
        /// savepoint. Returns the stored model.
        ///
        /// # Errors
        ///
        /// If anything can't be written. Then nothing is stored; root and events are kept, so you can try again.
        #vis async fn update<C: __o::OutboxConnection>(&mut self, db: &C) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Update).await
        }

        /// Inserts a new root or updates a loaded one, and stores the raised events, in one transaction. Within your
        /// own transaction it uses a savepoint. Returns the stored model.
        ///
        /// A root counts as loaded if its whole primary key came from the database. With a key that the application
        /// generated, it is still new.
        ///
        /// # Errors
        ///
        /// If anything can't be written. Then nothing is stored; root and events are kept, so you can try again.
        #vis async fn save<C: __o::OutboxConnection>(&mut self, db: &C) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Save).await
        }

        /// Deletes the root and stores the raised events, in one transaction. Within your own transaction it uses a
        /// savepoint. The root in memory is unchanged. Returns the model as it was.
        ///
        /// # Errors
        ///
        /// If the root isn't in the database, or anything can't be written. Then nothing is stored; the events are
        /// kept, so you can try again.
        #vis async fn delete<C: __o::OutboxConnection>(&mut self, db: &C) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Delete).await
        }
    }
}
