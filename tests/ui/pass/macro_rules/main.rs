//! Each form of each macro, written by a `macro_rules!`, in a crate with strict lints.
//!
//! A fragment such as `$event:ty` reaches a procedural macro in invisible delimiters, and with the hygiene of its caller.

#![deny(warnings, clippy::pedantic, clippy::nursery)]
#![allow(clippy::unused_async)]
#![allow(clippy::empty_enums, clippy::unused_async_trait_impl, reason = "in the entities of SeaORM")]

#[forbid(deprecated)]
mod aggregates;
mod deprecated;
#[forbid(deprecated)]
mod events;
#[forbid(deprecated)]
mod handlers;
#[forbid(deprecated)]
mod on_save;

/// Declares an entity in a module of its own.
macro_rules! entity {
    ($module:ident $table:literal) => {
        pub mod $module {
            use sea_orm::entity::prelude::*;

            #[sea_orm::model]
            #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
            #[sea_orm(table_name = $table)]
            pub struct Model {
                #[sea_orm(primary_key)]
                pub id: i32,
                pub version: i32,
            }
        }
    };
    ($module:ident $table:literal compact) => {
        pub mod $module {
            use sea_orm::entity::prelude::*;

            #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
            #[sea_orm(table_name = $table)]
            pub struct Model {
                #[sea_orm(primary_key)]
                pub id: i32,
                pub version: i32,
            }

            #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
            pub enum Relation {}
        }
    };
}
use entity;
