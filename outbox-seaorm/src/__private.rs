//! Items used by the code that `#[derive(Aggregate)]` and `#[on_save]` generate. Not part of the public API.

pub use crate::{
    save::{
        Aggregate, Change, CloneableAggregate, IsActiveModel, Operation, OutboxConnection, OutboxEntity,
        SaveError, Settings, WithoutEntity,
        on_save::{self, OwnHooks, refused},
        reload_header_columns, require_deleted, save, version_number,
    },
    sql::names::TableNames,
};
pub use outbox_core::{__private::*, EventBuffer};
pub use sea_orm::{
    ActiveModelBehavior, ActiveModelTrait, ConnectionTrait, DbErr, DeleteMany, DeleteOne, DeleteResult,
    EntityTrait, Insert, InsertMany, IntoActiveModel, ModelTrait, PrimaryKeyTrait, Related, RelatedSelfVia,
    TransactionTrait, TryIntoModel, UpdateMany, UpdateOne, UpdateResult, ValidatedDeleteOne,
    prelude::async_trait::async_trait,
};
pub use std::{
    boxed::Box,
    convert::{From, Into},
    default::Default,
    future::Future,
    iter::IntoIterator,
    marker::{Send, Sync},
    ops::{Deref, DerefMut, Drop, Fn},
    option::Option::{self, None, Some},
    result::Result::{self, Err, Ok},
};

/// A marker that each `#[on_save]` implements. With two functions for one entity, the compiler's first error shows this
/// name as the remedy.
pub trait UseOneOnSaveFunctionPerEntity {}

/// Traits with methods that the generated code calls.
pub mod prelude {
    pub use sea_orm::{ActiveModelTrait as _, TryIntoModel as _};
}
