//! Users, and the mail that each of them gets.

use loco_rs::{
    app::AppContext,
    mailer::{Email, Mailer},
};
use outbox_loco::prelude::*;
use outbox_seaorm::{Change, EventBuffer, on_save};
use sea_orm::{Set, entity::prelude::*};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "users")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i32,
    pub email: String,
}

#[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

#[on_save(user_events, name = "user")]
impl ActiveModelBehavior for ActiveModel {}

fn user_events(change: Change<'_, Model>, events: &mut EventBuffer<Model>) {
    if let Change::Inserted(user) = change {
        events.raise(UserRegistered { id: user.id });
    }
}

#[derive(Debug, Serialize, Deserialize, schemars::JsonSchema, OutboxEvent)]
#[outbox(name = "users.user-registered", version = 1)]
struct UserRegistered {
    id: i32,
}

/// Stores the user and the event, or neither.
pub(crate) async fn register(ctx: &AppContext, email: String) -> Result<Model, DbErr> {
    let user = ActiveModel { email: Set(email), ..Default::default() };
    user.insert(&ctx.db).await
}

struct UserMailer;

impl Mailer for UserMailer {}

#[handler(id = "mail.welcome")]
async fn welcome(event: UserRegistered, Ctx(ctx): Ctx) -> Result<(), HandlerError> {
    let Some(user) = Entity::find_by_id(event.id).one(&ctx.db).await? else { return Ok(()) };
    let mail = Email { to: user.email, subject: "Welcome".into(), text: "Hello!".into(), ..Email::default() };
    // With the context of a handler, this returns when the server has the mail.
    match UserMailer::mail(&ctx, &mail).await {
        Err(error @ loco_rs::Error::ParseAddress(_)) => Err(HandlerError::terminal(error)),
        sent => Ok(sent?),
    }
}
