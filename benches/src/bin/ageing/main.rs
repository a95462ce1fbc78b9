//! Runs a web service with the README's set-up and default settings while its tables age, and compares it with new tables.
//!
//! One round has traffic, idle time, an outage of the handler, a burst, a purge, and a restart with a backlog. The tables are
//! analysed while nothing waits, as autovacuum does with a healthy outbox. `benches/ageing.sh` starts the servers.

#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

mod clients;
mod server;
mod service;

use clients::requests_per_second;
use server::Server;
use service::{EVENTS, Relay, Service};
use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const TRAFFIC: Duration = Duration::from_secs(10);
/// Longer than the idle timeout of the relay's pools.
const SETTLING: Duration = Duration::from_secs(45);
/// Includes a purge.
const IDLE: Duration = Duration::from_mins(1);
/// How long requests are counted. It is shorter than the drain of a backlog.
const SAMPLE: Duration = Duration::from_secs(3);

static LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// Events and requests a second.
struct Rates {
    after_outage: f64,
    burst: f64,
    after_restart: f64,
    requests: f64,
    requests_during_backlog: f64,
}

#[tokio::main]
async fn main() {
    let url = std::env::args().nth(1).expect("usage: ageing URL_OF_A_SERVER");
    let count_line = || {
        LOG_LINES.fetch_add(1, SeqCst);
        std::io::sink()
    };
    tracing_subscriber::fmt().with_writer(count_line).init();
    let server = Server::connect(&url).await;
    println!("{}\n", server.version().await);

    let new = on_new_tables(&server).await;
    let by_hand = Service::start(&server.new_database().await, Relay::OnSecondPool).await;
    let (_, requests_with_second_pool) = burst(&by_hand).await;
    by_hand.stop().await;

    let url = server.new_database().await;
    let mut service = Service::start(&url, Relay::Start).await;
    let mut aged = Vec::new();
    let mut idle_rows = Vec::new();
    for round in 1..=2 {
        requests_per_second(service.address, "POST", TRAFFIC).await;
        service.drained().await;
        idle_rows.push(format!("| round {round} {}", idle(&server).await));
        let (restarted, rates) = age(&server, service).await;
        service = restarted;
        aged.push(rates);
    }
    service.stop().await;

    print_rates(&new, &aged, requests_with_second_pool);
    println!("\n| idle | log lines | connections of the service |\n| --- | ---: | ---: |");
    println!("{}", idle_rows.join("\n"));
}

/// Measures each kind of backlog in a database of its own.
async fn on_new_tables(server: &Server) -> Rates {
    let new = async || Service::start(&server.new_database().await, Relay::Start).await;
    let service = new().await;
    let after_outage = outage(&service).await;
    service.stop().await;
    let service = new().await;
    let requests = requests_per_second(service.address, "GET", SAMPLE).await;
    let (burst, requests_during_backlog) = burst(&service).await;
    service.stop().await;
    let (service, after_restart) = restart(new().await).await;
    service.stop().await;
    Rates { after_outage, burst, after_restart, requests, requests_during_backlog }
}

async fn age(server: &Server, service: Service) -> (Service, Rates) {
    server.analyse().await;
    let requests = requests_per_second(service.address, "GET", SAMPLE).await;
    let after_outage = outage(&service).await;
    server.analyse().await;
    let (burst, requests_during_backlog) = burst(&service).await;
    server.let_most_rows_be_purged().await;
    server.analyse().await;
    let (service, after_restart) = restart(service).await;
    (service, Rates { after_outage, burst, after_restart, requests, requests_during_backlog })
}

/// Returns the cells of a row.
async fn idle(server: &Server) -> String {
    sleep(SETTLING).await;
    let lines = LOG_LINES.load(SeqCst);
    sleep(IDLE).await;
    format!("| {} | {} |", LOG_LINES.load(SeqCst) - lines, server.connections().await)
}

/// The rate counts from the handler's first success, because its circuit stays open for a random time.
async fn outage(service: &Service) -> f64 {
    service.handler.set_down(true);
    service.store_events().await;
    sleep(Duration::from_secs(5)).await;
    service.handler.set_down(false);
    service.handler.next_success().await;
    drain_rate(service, Instant::now()).await
}

/// Returns the drain rate, and the requests a second while the backlog drains.
async fn burst(service: &Service) -> (f64, f64) {
    let began = Instant::now();
    service.store_events().await;
    let requests = requests_per_second(service.address, "GET", SAMPLE).await;
    assert!(service.has_backlog().await, "the backlog was too small to count requests");
    (drain_rate(service, began).await, requests)
}

async fn restart(service: Service) -> (Service, f64) {
    service.stop_relay().await;
    service.store_events().await;
    let service = Service::start(&service.stop().await, Relay::Start).await;
    let rate = drain_rate(&service, Instant::now()).await;
    (service, rate)
}

async fn drain_rate(service: &Service, began: Instant) -> f64 {
    service.drained().await;
    f64::from(EVENTS) / began.elapsed().as_secs_f64()
}

fn print_rates(new: &Rates, aged: &[Rates], requests_with_second_pool: f64) {
    println!("| a second | new tables | aged, round 1 | aged, round 2 |\n| --- | ---: | ---: | ---: |");
    let row = |title: &str, rate: fn(&Rates) -> f64| {
        let cell = |aged: &Rates| format!("{:.0} ({:.2})", rate(aged), rate(aged) / rate(new));
        println!(
            "| {title} | {:.0} | {} |",
            rate(new),
            aged.iter().map(cell).collect::<Vec<_>>().join(" | ")
        );
    };
    row("events after an outage of the handler", |rates| rates.after_outage);
    row("events of a burst", |rates| rates.burst);
    row("events after a purge and a restart", |rates| rates.after_restart);
    row("requests without a backlog", |rates| rates.requests);
    row("requests during a backlog", |rates| rates.requests_during_backlog);
    println!(
        "| requests during a backlog, with a second pool by hand | {requests_with_second_pool:.0} | | |"
    );
}
