#![allow(unused)]

use outbox_seaorm::prelude::*;
use sea_orm::{ActiveModelTrait, ConnectionTrait};

mod user {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "users")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "users.user-verified", version = 1)]
struct Verified {}

#[handler(id = "users.copy")]
async fn copy(_: Verified, tx: Tx) -> Result<(), HandlerError> {
    <user::ActiveModel as Default>::default().insert(&tx).await?;
    tx.execute_unprepared("DELETE FROM users").await?;
    Ok(())
}

fn main() {}
