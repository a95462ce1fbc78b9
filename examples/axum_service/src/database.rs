//! Connects to the database, and creates the service's own tables.

use crate::{orders, payments, sales, users};
use outbox_seaorm::migration::exclusively;
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbErr, Schema};

/// Without a URL, the database is in memory.
pub async fn open(url: Option<&str>) -> Result<DatabaseConnection, DbErr> {
    let mut options = ConnectOptions::new(url.unwrap_or("sqlite::memory:"));
    options.sqlx_logging(false);
    if url.is_none() {
        // The database is lost when its connection is closed.
        options.max_lifetime(None).idle_timeout(None);
    }
    let db = Database::connect(options).await?;
    create_tables(&db).await?;
    Ok(db)
}

/// If you have a `Migrator`, run it here instead: see docs/create-tables.md.
async fn create_tables(db: &DatabaseConnection) -> Result<(), DbErr> {
    let schema = Schema::new(db.get_database_backend());
    let mut tables = [
        schema.create_table_from_entity(users::user::Entity),
        schema.create_table_from_entity(orders::order::Entity),
        schema.create_table_from_entity(orders::order_item::Entity),
        schema.create_table_from_entity(orders::invoice::Entity),
        schema.create_table_from_entity(payments::payment::Entity),
        schema.create_table_from_entity(sales::item_sales::Entity),
    ];
    // Only one process at a time creates the tables.
    exclusively(db, async |tx| {
        for table in &mut tables {
            tx.execute(table.if_not_exists()).await?;
        }
        Ok(())
    })
    .await
}
