//! Runs the application: `cargo run -p loco-app -- start`.

#[tokio::main]
async fn main() -> loco_rs::Result<()> {
    Box::pin(loco_rs::cli::main::<loco_app::App, loco_app::Migrator>()).await
}
