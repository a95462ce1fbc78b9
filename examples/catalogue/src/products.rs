//! The application's tables, and the events of their saves.

use crate::{audit, live, rules, search};
use outbox_seaorm::prelude::*;

pub mod brand {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "brands")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
    }
}

pub mod product {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "products")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
        #[sea_orm(indexed)]
        pub brand_id: i32,
        pub price: i32,
        pub stock: i32,
        #[sea_orm(default_value = false)]
        pub is_sold_out: bool,
        #[sea_orm(default_value = false)]
        pub is_bargain: bool,
        #[sea_orm(belongs_to, from = "brand_id", to = "id")]
        pub brand: BelongsTo<super::brand::Entity>,
    }
}

#[on_save(entity = product, name = "product")]
fn product_events(change: Change<'_, product::Model>, events: &mut EventBuffer<product::Model>) {
    use product::Column::{BrandId, Id, IsBargain, IsSoldOut, Name, Price, Stock};
    search::product_changed(change, events);
    live::product_changed(change, events);
    audit::row_changed(change, events, &[Id, Name, BrandId, Price, Stock, IsSoldOut, IsBargain]);
    rules::product_changed(change, events);
}

#[on_save(entity = brand, name = "brand")]
fn brand_events(change: Change<'_, brand::Model>, events: &mut EventBuffer<brand::Model>) {
    search::brand_changed(change, events);
    live::brand_changed(change, events);
    audit::row_changed(change, events, &[brand::Column::Id, brand::Column::Name]);
}
