//! Sign-up: a new user gets a mail with a link that verifies the address.

use crate::{
    mail::{Mail, Mailer},
    settings::Settings,
};
use outbox_seaorm::{State, prelude::*};
use sea_orm::{IntoActiveModel, Set, prelude::*};

pub mod user {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "users")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        #[sea_orm(unique)]
        pub email: String,
        /// The secret in the verification link. `None` after the link was used.
        #[sea_orm(unique)]
        pub token: Option<String>,
    }
}

/// It has neither the address nor the token, because operators can read stored events.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.signed-up", version = 1)]
pub struct SignedUp {
    pub user_id: i32,
}

#[on_save(entity = user, name = "user")]
fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {
    if let Change::Inserted(user) = change {
        events.raise(SignedUp { user_id: user.id });
    }
}

pub async fn sign_up(db: &DbConn, email: String) -> Result<user::Model, DbErr> {
    let token = Uuid::new_v4().simple().to_string();
    user::ActiveModel { email: Set(email), token: Set(Some(token)), ..Default::default() }.insert(db).await
}

/// Returns whether a user had this token.
pub async fn verify(db: &DbConn, token: &str) -> Result<bool, DbErr> {
    let user = user::Entity::find().filter(user::Column::Token.eq(token)).one(db).await?;
    let Some(user) = user else { return Ok(false) };
    user::ActiveModel { token: Set(None), ..user.into_active_model() }.update(db).await?;
    Ok(true)
}

/// It is independent, so an outage of the mail provider delays no other handler.
#[handler(id = "mail.verify-address", independent, timeout = "10s", max_running = 4)]
async fn send_verification(
    event: SignedUp,
    State(db): State<DbConn>,
    State(mailer): State<Mailer>,
    State(settings): State<Settings>,
    message: &MessageContext,
) -> Result<(), HandlerError> {
    let user = user::Entity::find_by_id(event.user_id).one(&db).await?;
    // The user may have been deleted or verified since.
    let Some(user::Model { email, token: Some(token), .. }) = user else { return Ok(()) };
    let text = format!("Please verify your address: {}/verify/{token}", settings.public_url);
    Ok(mailer.send(Mail { id: message.message_id(), to: email, text }).await?)
}
