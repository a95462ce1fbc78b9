#![allow(unused)]

use outbox_seaorm::{Backfill, StartOptions, prelude::*};

mod product {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "products")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
    }
}

#[on_save(entity = product, name = "product")]
fn product_events(_: Change<'_, product::Model>, _: &mut EventBuffer<product::Model>) {}

fn options() -> StartOptions {
    let products = Backfill::new("search.products", |_: &product::Model, _| {});
    StartOptions::new().backfill(products)
}

fn main() {}
