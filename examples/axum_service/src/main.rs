//! A shop with a web process and a worker process. README.md shows how to run it.

mod api;
mod database;
mod mail;
mod orders;
mod payments;
mod processes;
mod provider;
mod sales;
mod settings;
#[cfg(test)]
mod tests;
mod users;

use mail::Mailer;
use outbox_seaorm::stop_signal;
use provider::Provider;
use settings::Settings;
use std::{env, pin::pin, process::ExitCode};
use tokio::net::TcpListener;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().init();
    let Err(error) = run(env::args().nth(1).as_deref()).await else { return ExitCode::SUCCESS };
    tracing::error!("{error}");
    ExitCode::FAILURE
}

async fn run(process: Option<&str>) -> Result<(), BoxError> {
    let settings = Settings::from_environment()?;
    match process {
        None => {}
        Some("web" | "worker") if settings.database_url.is_some() => {}
        Some("web" | "worker") => return Err("separate processes need a database; set DATABASE_URL".into()),
        Some(other) => {
            return Err(format!("there is no process {other:?}; use `web`, `worker` or nothing").into());
        }
    }
    let mut stop = pin!(stop_signal());
    let db = tokio::select! {
        opened = database::open(settings.database_url.as_deref()) => opened?,
        () = &mut stop => return Ok(()), // A migration can wait for that of another process.
    };
    let mut options = processes::options(&settings, Mailer::Log, Provider::default());
    if let Some(address) = &settings.metrics_address {
        options = processes::with_metrics(options, TcpListener::bind(address).await?)?;
    }
    if process == Some("worker") {
        return processes::worker(options, db, stop).await;
    }
    let options = if process == Some("web") { options.without_relay() } else { options };
    let listener = TcpListener::bind(&settings.address).await?;
    let routes = api::routes(db.clone(), settings.operator);
    processes::web(options, db, listener, routes, stop).await
}
