//! A Loco application whose welcome mail survives a crash and a mail server that is down.
//!
//! `users.rs` has the event and its handler. This file starts the relay, and puts the console behind the login.

mod migration;
mod pages;
pub mod users;

pub use migration::Migrator;

use async_trait::async_trait;
use loco_rs::{
    app::{Hooks, Initializer},
    bgworker::Queue,
    boot::{BootResult, StartMode, create_app},
    config::Config,
    controller::AppRoutes,
    environment::Environment,
    prelude::*,
    task::Tasks,
};
use outbox_loco::{Operator, OutboxInitializer};
use std::path::Path;

pub struct App;

#[async_trait]
impl Hooks for App {
    async fn initializers(_: &AppContext) -> Result<Vec<Box<dyn Initializer>>> {
        Ok(vec![Box::new(OutboxInitializer::new().console("/ops/outbox", operator))])
    }

    async fn on_shutdown(ctx: &AppContext) {
        outbox_loco::shutdown(ctx).await;
    }

    // The rest is as in any Loco application.

    fn app_name() -> &'static str {
        "loco-app"
    }

    /// So that it can be started in any directory.
    async fn load_config(environment: &Environment) -> Result<Config> {
        environment.load_from_folder(&Path::new(env!("CARGO_MANIFEST_DIR")).join("config"))
    }

    async fn boot(mode: StartMode, environment: &Environment, config: Config) -> Result<BootResult> {
        Box::pin(create_app::<Self, Migrator>(mode, environment, config)).await
    }

    fn routes(_: &AppContext) -> AppRoutes {
        AppRoutes::with_default_routes().add_route(pages::routes())
    }

    async fn connect_workers(_: &AppContext, _: &Queue) -> Result<()> {
        Ok(())
    }

    fn register_tasks(_: &mut Tasks) {}

    async fn truncate(ctx: &AppContext) -> Result<()> {
        loco_rs::db::truncate_table(&ctx.db, users::Entity).await?;
        Ok(())
    }

    async fn seed(_: &AppContext, _: &Path) -> Result<()> {
        Ok(())
    }
}

/// The first user is the operator. A real application asks for a role.
async fn operator(login: auth::JWT, ctx: AppContext) -> Result<Operator> {
    match users::Entity::find_by_id(1).one(&ctx.db).await? {
        Some(first) if login.claims.pid == first.id.to_string() => {
            Ok(Operator::new(first.email).may_act(true))
        }
        _ => unauthorized("not an operator"),
    }
}
