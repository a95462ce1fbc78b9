//! Starts one replica of the catalogue.

use catalogue::{api, database, index::Index, live::Cache, search};
use outbox_seaorm::stop_signal;
use std::{env, error::Error, process::ExitCode};
use tokio::net::TcpListener;

/// The number of products that exist before the first start of the outbox.
const OLD_PRODUCTS: i32 = 2_000;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().init();
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    tracing::error!("{error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let runs_relay = match env::args().nth(1).as_deref() {
        None => true,
        Some("web") => false,
        Some(other) => return Err(format!("there is no process {other:?}; use `web` or nothing").into()),
    };
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let address = setting("ADDRESS", "127.0.0.1:3000");
    let listener = TcpListener::bind(&address).await;
    let listener = listener.map_err(|error| format!("can't listen on {address}: {error}; set ADDRESS"))?;
    let db = database::connect(&setting("DATABASE_URL", "sqlite://catalogue.sqlite?mode=rwc")).await?;
    database::create_tables(&db, OLD_PRODUCTS).await?;
    let index = Index::open(setting("INDEX_FILE", "catalogue-index.sqlite")).await?;

    let options = catalogue::options(index.clone());
    let outbox = if runs_relay { options } else { options.without_relay() }.start(&db).await?;
    // In a service that is already running, add this call one deploy after the events.
    search::backfill().start_once(&db).await?;
    let cache = Cache::new(db.clone()).await?;
    tokio::spawn(cache.clone().follow());

    println!("listening on http://{}", listener.local_addr()?);
    // The streams of open pages never end, so the server accepts requests until the relay has stopped.
    let server = axum::serve(listener, api::routes(api::App { db, index, cache }));
    tokio::select! {
        ended = server => Ok(ended?),
        stopped = outbox.shutdown_on(stop_signal()) => Ok(stopped?),
    }
}
