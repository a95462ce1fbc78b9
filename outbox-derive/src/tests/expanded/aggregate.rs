const _: () = {
    use ::facade::seaorm::__private as __o;
    #[automatically_derived]
    impl __o::Drop for Order {
        fn drop(&mut self) {}
    }
    #[automatically_derived]
    impl __o::From<orders::ModelEx> for Order {
        fn from(model: orders::ModelEx) -> Self {
            Self::new(__o::IntoActiveModel::into_active_model(model))
        }
    }
    #[automatically_derived]
    impl __o::Deref for Order {
        type Target = orders::ActiveModelEx;
        fn deref(&self) -> &Self::Target {
            &self.order
        }
    }
    #[automatically_derived]
    impl __o::DerefMut for Order {
        fn deref_mut(&mut self) -> &mut Self::Target {
            &mut self.order
        }
    }
    #[automatically_derived]
    impl __o::Aggregate for Order {
        type Model = orders::ModelEx;
        type Root = orders::ActiveModelEx;
        const AGGREGATE_TYPE: &'static str = "order";
        const TABLES: __o::TableNames = crate::TABLES;
        fn parts(aggregate: &Self) -> (&Self::Root, &__o::EventBuffer<Self::Model>) {
            (&aggregate.order, &aggregate.raised)
        }
        fn parts_mut(
            aggregate: &mut Self,
        ) -> (&mut Self::Root, &mut __o::EventBuffer<Self::Model>) {
            (&mut aggregate.order, &mut aggregate.raised)
        }
        async fn write_root<__T: __o::ConnectionTrait + __o::TransactionTrait>(
            root: Self::Root,
            tx: &__T,
            operation: __o::Operation,
        ) -> __o::Result<Self::Model, __o::SaveError> {
            #[allow(unused_imports)]
            use __o::prelude::*;
            let saved: orders::ModelEx = match operation {
                __o::Operation::Insert => root.insert(tx).await?,
                __o::Operation::Update => root.update(tx).await?,
                __o::Operation::Save => root.save(tx).await?.try_into_model()?,
                __o::Operation::Delete => {
                    let deleted = root.clone().try_into_model()?;
                    __o::require_deleted::<Self>(&root.delete(tx).await?)?;
                    deleted
                }
            };
            __o::Ok(saved)
        }
    }
    #[allow(unused_imports)]
    use __o::WithoutEntity as _;
    ::core::assert!(
        __o::Settings:: < Order > ::AGREE,
        "the aggregate and the `OutboxEntity` of its root differ in name, tables, version column, numbering or headers, so their events would lose their order or a header; make them equal"
    );
    __o::inventory::submit!(__o::on_save::RegisteredAggregate::of:: < Order > ());
    #[allow(dead_code)]
    impl Order {
        /// Creates an aggregate with this root and no events. All other fields have their default values.
        #[must_use]
        pub(crate) fn new(order: orders::ActiveModelEx) -> Self {
            Self {
                order,
                raised: __o::Default::default(),
                cache: __o::Default::default(),
            }
        }
        /// Raises an event, or a `Scheduled` one. Its id, time and payload are fixed now; the next save stores it.
        ///
        /// If the event is invalid, that save fails. Use `try_raise` to get the error immediately.
        pub(crate) fn raise<E: __o::Raisable>(&mut self, event: E) {
            self.raised.raise(event);
        }
        /// Raises an event and returns its id.
        ///
        /// # Errors
        ///
        /// If the event can't be stored. Then it isn't raised.
        pub(crate) fn try_raise<E: __o::Raisable>(
            &mut self,
            event: E,
        ) -> __o::Result<__o::MessageId, __o::EventError> {
            self.raised.try_raise(event)
        }
        /// Raises an event that needs generated values, such as a new primary key, and returns the event's id.
        ///
        /// The closure receives the saved model, inside the transaction. It runs again if a failed save is retried; the
        /// event's id and time stay the same.
        pub(crate) fn raise_with<E: __o::Raisable>(
            &mut self,
            event: impl __o::Fn(&orders::ModelEx) -> E + __o::Send + __o::Sync + 'static,
        ) -> __o::MessageId {
            self.raised.raise_with(event)
        }
        /// The number of raised events that are not stored yet.
        #[must_use]
        pub(crate) fn pending_events(&self) -> usize {
            self.raised.len()
        }
        /// Discards the raised events that are not stored yet.
        pub(crate) fn discard_events(&mut self) {
            self.raised.discard();
        }
        /// Makes `clone` a compile error. Otherwise it would clone the root through `Deref`, without the raised events.
        #[doc(hidden)]
        #[allow(clippy::should_implement_trait, clippy::unused_self)]
        pub(crate) fn clone(&self) -> Self
        where
            for<'__a> Self: __o::CloneableAggregate<'__a>,
        {
            ::core::unreachable!("aggregates can't be cloned")
        }
        /// Inserts the root and stores the raised events, in one transaction. Within your own transaction it uses a
        /// savepoint. Returns the stored model.
        ///
        /// # Errors
        ///
        /// If anything can't be written. Then nothing is stored; root and events are kept, so you can try again.
        pub(crate) async fn insert<C: __o::OutboxConnection>(
            &mut self,
            db: &C,
        ) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Insert).await
        }
        /// Updates the root and stores the raised events, in one transaction. Within your own transaction it uses a
        /// savepoint. Returns the stored model.
        ///
        /// # Errors
        ///
        /// If anything can't be written. Then nothing is stored; root and events are kept, so you can try again.
        pub(crate) async fn update<C: __o::OutboxConnection>(
            &mut self,
            db: &C,
        ) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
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
        pub(crate) async fn save<C: __o::OutboxConnection>(
            &mut self,
            db: &C,
        ) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Save).await
        }
        /// Deletes the root and stores the raised events, in one transaction. Within your own transaction it uses a
        /// savepoint. The root in memory is unchanged. Returns the model as it was.
        ///
        /// # Errors
        ///
        /// If the root isn't in the database, or anything can't be written. Then nothing is stored; the events are
        /// kept, so you can try again.
        pub(crate) async fn delete<C: __o::OutboxConnection>(
            &mut self,
            db: &C,
        ) -> __o::Result<<Self as __o::Aggregate>::Model, __o::SaveError> {
            __o::save(self, db, __o::Operation::Delete).await
        }
    }
};
