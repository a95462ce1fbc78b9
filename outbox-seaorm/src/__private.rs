//! Items used by the code that `#[derive(Aggregate)]` and `#[on_save]` generate. Not part of the public API.

pub use crate::{
    save::{
        Aggregate, CloneableAggregate, Hooks, Operation, OwnHooks, SaveError, Settings, WithoutEntity,
        atomically, is_changed, require_deleted, save, version_number,
    },
    sql::names::TableNames,
};
pub use outbox_core::{__private::*, EventBuffer};
pub use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DbErr, DeleteResult, IntoActiveModel, ModelTrait, TransactionTrait,
    TryIntoModel, UpdateResult, prelude::async_trait::async_trait,
};
pub use std::{
    convert::From,
    default::Default,
    future::Future,
    marker::{Send, Sync},
    ops::{Deref, DerefMut, Drop, Fn},
    option::Option::{self, None, Some},
    result::Result::{self, Err, Ok},
};

/// Traits with methods that the generated code calls.
pub mod prelude {
    pub use sea_orm::{ActiveModelTrait as _, TryIntoModel as _};
}
