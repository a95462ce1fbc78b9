//! The event of a shipped parcel needs its customer's address and mail address. `examples/catalogue` has its tests.

use outbox_seaorm::{State, prelude::*};
use sea_orm::{QuerySelect, QueryTrait, Set, prelude::*, sea_query::ExprTrait};
use std::sync::mpsc::Sender;

pub mod customer {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "customers")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub email: String,
        pub address: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod parcel {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "parcels")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub customer_id: i32,
        pub note: String,
        pub is_shipped: bool,
        /// The customer's address when the parcel was shipped.
        pub shipped_to: Option<String>,
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "parcels.parcel-shipped", version = 1)]
pub struct ParcelShipped {
    parcel_id: i32,
    customer_id: i32,
    shipped_to: Option<String>,
}

#[on_save(parcel_events, name = "parcel")]
impl ActiveModelBehavior for parcel::ActiveModel {
    async fn before_save<C: ConnectionTrait>(mut self, db: &C, _insert: bool) -> Result<Self, DbErr> {
        if self.is_shipped == Set(true) && !self.shipped_to.is_set() {
            // The caller may have set nothing but the key and `is_shipped`.
            let customer_id = match (self.customer_id.try_as_ref(), self.id.try_as_ref()) {
                (None, Some(id)) => {
                    parcel::Entity::find_by_id(*id).one(db).await?.map(|stored| stored.customer_id)
                }
                (given, _) => given.copied(),
            };
            let customer =
                customer::Entity::find().filter(customer::Column::Id.eq(customer_id)).one(db).await?;
            self.shipped_to = Set(customer.map(|customer| customer.address));
        }
        Ok(self)
    }
}

fn parcel_events(change: Change<'_, parcel::Model>, events: &mut EventBuffer<parcel::Model>) {
    let (was_shipped, parcel) = match change {
        Change::Inserted(new) => (false, new),
        Change::Updated { before, after } => (before.is_shipped, after),
        Change::Deleted(_) => return,
    };
    if parcel.is_shipped && !was_shipped {
        let shipped_to = parcel.shipped_to.clone();
        events.raise(ParcelShipped { parcel_id: parcel.id, customer_id: parcel.customer_id, shipped_to });
    }
}

/// A bulk write runs no hook, so it copies the address itself.
pub async fn ship_all(db: &DatabaseConnection, ids: Vec<i32>) -> Result<(), DbErr> {
    use parcel::{Column, Entity};
    let of_parcel = Expr::col((customer::Entity, customer::Column::Id)).equals((Entity, Column::CustomerId));
    let address = customer::Entity::find().select_only().column(customer::Column::Address).filter(of_parcel);
    let update = Entity::update_with_events().col_expr(Column::IsShipped, true.into());
    let update = update.col_expr(Column::ShippedTo, address.into_query().into());
    update.filter(Column::Id.is_in(ids)).filter(Column::IsShipped.eq(false)).exec(db).await.map(drop)
}

/// Stands for a mail server.
pub type Mailer = Sender<String>;

#[handler(id = "mail.announce-parcel", independent)]
async fn announce(
    event: ParcelShipped,
    State(db): State<DatabaseConnection>,
    State(mailer): State<Mailer>,
) -> Result<(), HandlerError> {
    // The mail goes to the customer's current mail address, and a deleted customer gets none.
    let Some(customer) = customer::Entity::find_by_id(event.customer_id).one(&db).await? else {
        return Ok(());
    };
    let address = event.shipped_to.unwrap_or_default();
    Ok(mailer.send(format!("{}: parcel {} is on its way to {address}", customer.email, event.parcel_id))?)
}
