//! `#[on_save]`.

use outbox_seaorm::{__private::OwnHooks, OutboxEntity, TableNames, prelude::*};
use sea_orm::{ActiveModelBehavior, ConnectionTrait, DbErr};

crate::entity!(user "users");
crate::entity!(team "teams" compact);
crate::entity!(post "posts");
crate::entity!(tag "tags");
crate::entity!(note "notes");
crate::entity!(file "files" compact);
use {post::Entity as Post, tag::Entity as Tag};

const TABLES: TableNames = TableNames::new().prefix("blog_");

macro_rules! function {
    ($vis:vis $function:ident[$($setting:meta),*]($change:ty, $events:ty)) => {
        #[on_save($($setting),*)]
        $vis const fn $function(_: $change, _: $events) {}
    };
}
function!(pub users[numbered, entity = user, name = "user"](Change<'_, user::Model>, &mut EventBuffer<user::Model>));
// The module of an alias is taken from the type of the change.
function!(posts[entity = Post, name = "post"](Change<'_, post::Model>, &mut EventBuffer<post::Model>));

macro_rules! values {
    ($function:ident, $entity:ty, $model:ty, $name:expr, $column:ident, $tables:path, $krate:path) => {
        #[on_save(entity = $entity, name = $name, version = $column, tables = $tables, crate = $krate)]
        const fn $function(_: Change<'_, $model>, _: &mut EventBuffer<$model>) {}
    };
}
values!(teams, crate::on_save::team::Entity, team::Model, "team", version, TABLES, ::outbox_seaorm);
values!(tags, Tag, tag::Model, "tag", version, self::TABLES, outbox_seaorm);

macro_rules! block {
    ($function:expr, $name:literal, $behavior:path, $active:ty, $($hook:item),*) => {
        #[on_save($function, name = $name)]
        impl $behavior for $active { $($hook)* }
    };
}
block!(
    no_events,
    "note",
    ActiveModelBehavior,
    note::ActiveModel,
    #[cfg(not(test))]
    async fn before_delete<C: ConnectionTrait>(self, _: &C) -> Result<Self, Missing> {},
    #[cfg(test)]
    async fn after_delete<C: ConnectionTrait>(self, _: &C) -> Result<Self, DbErr> {
        Ok(self)
    }
);
block!(
    no_events::<file::Model>,
    "file",
    sea_orm::ActiveModelBehavior,
    file::ActiveModel,
    #[cfg(not(test))]
    async fn before_delete<C: ConnectionTrait>(self, _: &C) -> Result<Self, Missing> {}
);

const fn no_events<M>(_: Change<'_, M>, _: &mut EventBuffer<M>) {}

#[test]
fn entities_have_the_settings_that_a_macro_wrote() {
    assert_eq!((user::Entity::NAME, user::Entity::NUMBERED), ("user", true));
    assert_eq!((team::Entity::VERSION_COLUMN, team::Entity::TABLES), (Some("version"), TABLES));
    assert_eq!([Post::NAME, Tag::NAME, note::Entity::NAME], ["post", "tag", "note"]);
}

/// Hooks cost a savepoint, and change what an error rolls back.
#[test]
fn a_hook_that_is_not_compiled_in_does_not_count() {
    assert_eq!([note::ActiveModel::HAS_HOOKS, file::ActiveModel::HAS_HOOKS], [true, false]);
}
