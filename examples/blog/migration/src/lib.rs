//! The migrations of the blog. The outbox records its own in another table.

pub use sea_orm_migration::MigratorTrait;
use sea_orm_migration::{prelude::*, schema};

pub struct Migrator;

impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        vec![Box::new(CreatePost)]
    }
}

struct CreatePost;

impl MigrationName for CreatePost {
    fn name(&self) -> &str {
        "m20261227_000001_create_post"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for CreatePost {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let mut post = Table::create();
        post.table("post").col(schema::pk_auto("id")).col(schema::string("title"));
        manager.create_table(post).await
    }
}
