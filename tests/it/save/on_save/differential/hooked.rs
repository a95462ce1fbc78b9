//! The world with `#[on_save]`.
#![allow(clippy::duplicate_mod)]

use super::{RowChanged, describe};
use outbox_seaorm::{Change, EventBuffer};

macro_rules! behavior {
    ($name:literal, $($hooks:tt)*) => {
        impl outbox_seaorm::OutboxEntity for Entity {
            const NAME: &str = $name;
        }

        #[outbox_seaorm::on_save(super::super::raise)]
        impl ActiveModelBehavior for ActiveModel {
            $($hooks)*
        }
    };
}

#[path = "calls.rs"]
pub(super) mod calls;
#[path = "entities.rs"]
mod entities;

fn raise<M: sea_orm::ModelTrait>(change: Change<'_, M>, events: &mut EventBuffer<M>) {
    let (before, after) = match change {
        Change::Inserted(after) => (None, Some(after)),
        Change::Updated { before, after } => (Some(before), Some(after)),
        Change::Deleted(before) => (Some(before), None),
    };
    events.raise(RowChanged { before: before.map(describe), after: after.map(describe) });
}
