//! Runs this library or the raw statements as a compared program.

use outbox_benches::{
    Backlog, bare, connect, fill_plainly,
    own::{self, Saved},
    peers::{
        ATTEMPTS, BACKOFF, Command, LEASE, Load, Sink, Times, Trouble, answer, command, measure_saves, ready,
    },
    raw::Statements,
    usual,
};
use outbox_core::{HealthStatus, RelayConfig, RetryPolicy};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement};
use std::{
    future::pending,
    io::{BufRead, BufReader},
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Runs a subject.
pub(crate) async fn run(subject: &str, url: &str, arguments: &[String]) {
    let db = connect(url).await;
    own::create_orders(&db).await;
    if arguments[0] == "produce" {
        return produce(&db, &arguments[1..]).await;
    }
    let command = command(arguments);
    let rows = usize::try_from(command.events()).expect("a number of rows");
    match command {
        Command::Usual(work) if subject == "raw" => bare::run(&db, work).await,
        Command::Usual(work) => usual::run(&db, work).await,
        Command::Enqueue(n, events) => enqueue(subject, &db, n, events).await,
        Command::Drain(_, workers) => {
            let statements = Statements::record(&db, 100).await;
            fill_plainly(&db, Backlog::Unordered, rows).await;
            ready();
            answer(&[("rate", statements.drain(db.get_postgres_connection_pool(), workers, rows).await)]);
        }
        Command::Order(_, workers) => order(&db, command, workers).await,
        Command::Latency(load) => latency(subject, &db, url, load).await,
        Command::Sustained(size) => {
            db.close().await.expect("a closed pool");
            super::sustained::run(url, size, subject).await;
        }
        Command::Fill(_) => fill_plainly(&db, Backlog::Unordered, rows).await,
        Command::Work(_) => {
            ready();
            let config = RelayConfig {
                name: format!("bench-{}", std::process::id()),
                lease: LEASE,
                ..Default::default()
            };
            own::relay(&db, Arc::new(Sink::new(command)), config).run(pending()).await.expect("a relay");
        }
    }
}

async fn enqueue(subject: &str, db: &DatabaseConnection, saves: u64, events: u64) {
    if subject == "raw" {
        let statements = Arc::new(Statements::record(db, 100).await);
        let pool = db.get_postgres_connection_pool().clone();
        let save = move |_| {
            let statements = statements.clone();
            let pool = pool.clone();
            async move { statements.save(&pool).await }
        };
        return measure_saves(saves, save).await;
    }
    if subject == "on-save" {
        let db = db.clone();
        return measure_saves(saves, move |number| super::sustained::save(db.clone(), number)).await;
    }
    let content = match subject {
        "insert" => Saved::RowOnPool,
        "seaorm" => Saved::RowAlone,
        "keys" => Saved::Keyed,
        _ => Saved::Events(events),
    };
    let db = db.clone();
    let save = move |number| {
        let db = db.clone();
        async move { own::save(&db, number, content).await }
    };
    measure_saves(saves, save).await;
}

async fn order(db: &DatabaseConnection, command: Command, workers: usize) {
    let keys = usize::try_from(outbox_benches::peers::KEYS).expect("a few");
    fill_plainly(db, Backlog::Keys(keys), usize::try_from(command.events()).expect("a number of rows")).await;
    let sink = Arc::new(Sink::new(command));
    let started = ready();
    for n in 0..workers {
        let config = RelayConfig { name: format!("bench-{n}"), ..RelayConfig::default() };
        tokio::spawn(own::relay(db, sink.clone(), config).run(pending()));
    }
    until(|| sink.is_done(command.events())).await;
    sink.report(command, started, 0);
    if let Sink::Order(order) = &*sink {
        assert_eq!(order.inversions(), 0, "events of a key came out of their order");
    }
}

async fn latency(subject: &str, db: &DatabaseConnection, url: &str, load: Load) {
    let command = Command::Latency(load);
    let sink = Arc::new(Sink::new(command));
    let config = RelayConfig {
        name: "bench-latency".to_owned(),
        handler_timeout: Duration::from_secs(load.seconds + 120),
        retry: RetryPolicy { max_attempts: ATTEMPTS, base: BACKOFF, ..RetryPolicy::default() },
        ..RelayConfig::default()
    };
    let relay = own::relay(db, sink.clone(), config);
    let health = relay.health();
    let relay = tokio::spawn(relay.run(pending()));
    if subject == "notify" {
        own::listen(db);
    }
    // The start of the other libraries is awaited too.
    until(|| health.status() != HealthStatus::Stopped).await;
    let started = ready();
    let times = sink.times().expect("times are taken");
    match subject {
        "notify" => elsewhere(url, load, times).await,
        "keys" => own::produce(db, load, Saved::Keyed, |number| times.committed(number)).await,
        _ => own::produce(db, load, Saved::Events(1), |number| times.committed(number)).await,
    }
    until(|| sink.is_done(load.events())).await;
    let dead = if load.trouble == Trouble::Fails { dead_letters(db, load).await } else { 0 };
    relay.abort();
    sink.report(command, started, dead);
}

/// Waits until the first failing event is a dead letter. It blocks the others, which have its key.
async fn dead_letters(db: &DatabaseConnection, load: Load) -> u64 {
    let count = async |status: &str| {
        let sql = format!("SELECT count(*) FROM outbox WHERE status {status}");
        let row = db.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await;
        let count: i64 = row.expect("an answer").expect("a row").try_get_by_index(0).expect("a number");
        u64::try_from(count).expect("a count")
    };
    // Marks of healthy events may still be in flight.
    let (troubled, started) = (load.events().div_ceil(100), Instant::now());
    let (dead, waiting) = loop {
        let (dead, waiting) = (count("= 'dead'").await, count("NOT IN ('dead', 'dispatched')").await);
        let ends = dead == 1 && dead + waiting == troubled;
        if ends || started.elapsed() > Duration::from_mins(1) {
            break (dead, waiting);
        }
        sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(dead, 1, "dead letters");
    assert_eq!(dead + waiting, troubled, "dead letters, and those behind them");
    dead
}

async fn until(mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < Duration::from_mins(5), "events are not handled");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Produces events for another process, and prints when each was committed.
async fn produce(db: &DatabaseConnection, arguments: &[String]) {
    let number = |n: usize| arguments[n].parse().expect("a number");
    let load = Load { rate: number(0), seconds: number(1), trouble: Trouble::None };
    own::notify_others(db);
    own::produce(db, load, Saved::Events(1), |event| println!("{event} {}", Times::now())).await;
}

async fn elsewhere(url: &str, load: Load, times: &Times) {
    let program = std::env::current_exe().expect("a program");
    let mut child = std::process::Command::new(program)
        .args([super::SUBJECT, "ours", "produce", &load.rate.to_string(), &load.seconds.to_string()])
        .env("DATABASE_URL", url)
        .stdout(Stdio::piped())
        .spawn()
        .expect("a process");
    let output = child.stdout.take().expect("its output");
    let lines = tokio::task::spawn_blocking(move || {
        BufReader::new(output).lines().map(|line| line.expect("a line")).collect::<Vec<_>>()
    });
    for line in lines.await.expect("no panic") {
        let (event, time) = line.split_once(' ').expect("an event and its time");
        times.committed_at(event.parse().expect("a number"), time.parse().expect("a time"));
    }
    child.wait().expect("an end");
}
