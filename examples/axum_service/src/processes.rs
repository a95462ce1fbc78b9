//! The set-up of the outbox, and the two processes that use it.

use crate::{BoxError, mail::Mailer, provider::Provider, sales::DayEnded, settings::Settings};
use axum::routing::get;
use outbox_seaorm::{StartOptions, otel::Prometheus};
use sea_orm::DatabaseConnection;
use std::{pin::pin, time::Duration};
use tokio::{net::TcpListener, sync::oneshot, time::timeout};

/// The options of every process, and of the tests.
pub fn options(settings: &Settings, mailer: Mailer, provider: Provider) -> StartOptions {
    StartOptions::new()
        .config(settings.outbox.clone())
        .state(mailer)
        .state(provider)
        .state(settings.clone())
        .router(|router| {
            router
                .recurring("sales.day-ends", &settings.report_schedule, "UTC", |_| DayEnded {})
                .skip_missed("sales.day-ends") // the report is cumulative, so one is enough after an outage
        })
        .wake_across_processes()
        .on_dead_letter(|letter| tracing::error!(%letter, "an operator is needed"))
}

/// Records the metrics of the process, and serves them at `/metrics`.
pub fn with_metrics(options: StartOptions, listener: TcpListener) -> Result<StartOptions, BoxError> {
    let prometheus = Prometheus::new()?;
    let options = options.metrics(prometheus.metrics());
    let routes = axum::Router::new().route("/metrics", get(move || async move { prometheus.render() }));
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(options)
}

/// Runs the handlers until `shutdown`.
pub async fn worker(
    options: StartOptions,
    db: DatabaseConnection,
    shutdown: impl Future<Output = ()>,
) -> Result<(), BoxError> {
    let mut shutdown = pin!(shutdown);
    let outbox = tokio::select! {
        started = options.start(&db) => started?,
        () = &mut shutdown => return Ok(()), // A start can wait for another process's migration.
    };
    outbox.shutdown_on(shutdown).await?;
    Ok(db.close().await?)
}

/// Serves requests until `shutdown`, and runs the handlers too unless the options are `without_relay`.
pub async fn web(
    options: StartOptions,
    db: DatabaseConnection,
    listener: TcpListener,
    routes: axum::Router,
    shutdown: impl Future<Output = ()>,
) -> Result<(), BoxError> {
    let mut shutdown = pin!(shutdown);
    let outbox = tokio::select! {
        started = options.start(&db) => started?,
        () = &mut shutdown => return Ok(()),
    };
    tracing::info!(address = %listener.local_addr()?, "listening");
    let (stop_server, stopped) = oneshot::channel::<()>();
    let server = axum::serve(listener, routes).with_graceful_shutdown(async { drop(stopped.await) });
    let server = tokio::spawn(server.into_future());
    let signal = async {
        shutdown.await;
        drop(stop_server);
    };
    // Both stop on the signal, so a request that never ends doesn't keep the relay running. Its events wait for the next relay.
    outbox.shutdown_on(signal).await?;
    if timeout(Duration::from_secs(5), server).await.is_err() {
        tracing::warn!("aborting requests that took too long");
        return Ok(());
    }
    Ok(db.close().await?)
}
