//! Payments: each confirmed order is charged once, and its payment is stored once.

use crate::{
    orders::{OrderConfirmed, order_item},
    provider::{Charge, Provider},
};
use outbox_seaorm::{State, prelude::*};
use sea_orm::{Set, prelude::*};

const CENTS_PER_ITEM: u64 = 500;

pub mod payment {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "payments")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i32,
        /// The provider's id of the charge. `None` if the card was declined.
        pub charge_id: Option<String>,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// The code before and after the step may run again. The step then returns its stored result, or asks the provider for it.
#[handler(id = "payments.charge", independent)]
async fn charge(
    order: OrderConfirmed,
    step: Step,
    State(db): State<DbConn>,
    State(provider): State<Provider>,
    tx: &Tx,
) -> Result<(), HandlerError> {
    let items = order_item::Entity::find().filter(order_item::Column::OrderId.eq(order.order_id));
    let cents = items.count(&db).await? * CENTS_PER_ITEM;

    let charge = step.once(|id| provider.charge(id, cents)).or_ask(|id| provider.find(id)).await?;

    let charge_id = match charge {
        Charge::Paid(id) => Some(id),
        Charge::Declined => None,
    };
    let payment = payment::ActiveModel { order_id: Set(order.order_id), charge_id: Set(charge_id) };
    payment.insert(tx.begin().await?).await?;
    Ok(())
}
