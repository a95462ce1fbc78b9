//! Connects to the database, and creates the application's tables with rows that have no events.

use crate::{
    audit, live,
    products::{brand, product},
};
use outbox_seaorm::{WithEvents, migration::exclusively, without_events};
use sea_orm::{ConnectOptions, Database, Schema, Set, prelude::*, sqlx::sqlite::SqliteJournalMode};
use std::time::Duration;

const BRANDS: [&str; 5] = ["Alder", "Birchwood", "Cobalt", "Dunmore", "Evergreen"];
const MATERIALS: [&str; 7] = ["Oak", "Steel", "Linen", "Copper", "Glass", "Wool", "Bamboo"];
const THINGS: [&str; 9] = ["lamp", "chair", "kettle", "shelf", "bowl", "blanket", "stool", "vase", "tray"];

pub async fn connect(url: &str) -> Result<DatabaseConnection, DbErr> {
    let mut options = ConnectOptions::new(url);
    options.sqlx_logging(false).map_sqlx_sqlite_opts(|sqlite| {
        sqlite.journal_mode(SqliteJournalMode::Wal).busy_timeout(Duration::from_secs(30))
    });
    Database::connect(options).await
}

/// Stands for your `Migrator`, and for the years in which the service ran without an outbox.
pub async fn create_tables(db: &DatabaseConnection, old_products: i32) -> Result<(), DbErr> {
    let schema = Schema::new(db.get_database_backend());
    let mut tables = [
        schema.create_table_from_entity(brand::Entity),
        schema.create_table_from_entity(product::Entity),
        schema.create_table_from_entity(live::counter::Entity),
        schema.create_table_from_entity(live::change::Entity),
        schema.create_table_from_entity(audit::entry::Entity),
    ];
    let indexes = [
        schema.create_index_from_entity(product::Entity),
        schema.create_index_from_entity(audit::entry::Entity),
    ];
    exclusively(db, async |tx| {
        for table in &mut tables {
            tx.execute(table.if_not_exists()).await?;
        }
        Ok(())
    })
    .await?;
    // MySQL has ended the first transaction with its first table.
    exclusively(db, async |tx| {
        if live::counter::Entity::find().one(tx).await?.is_some() {
            return Ok(());
        }
        live::initialise(tx).await?;
        let brands =
            BRANDS.map(|name| brand::ActiveModel { name: Set(name.to_owned()), ..Default::default() });
        let brands = without_events(brand::Entity::insert_with_events(brands).exec(tx)).await?;
        let products = (0..old_products).zip(brands.iter().cycle()).zip(names()).map(|((n, brand), name)| {
            let (price, stock) = (Set(900 + n % 40 * 250), Set(1 + n % 12));
            product::ActiveModel {
                name: Set(name),
                brand_id: Set(brand.id),
                price,
                stock,
                ..Default::default()
            }
        });
        without_events(product::Entity::insert_with_events(products).exec(tx)).await?;
        for index in indexes.iter().flatten() {
            tx.execute(index).await?;
        }
        Ok(())
    })
    .await
}

fn names() -> impl Iterator<Item = String> {
    let words = MATERIALS.iter().cycle().zip(THINGS.iter().cycle());
    words.zip(1..).map(|((material, thing), number)| format!("{material} {thing} {number}"))
}
