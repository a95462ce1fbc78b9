use super::unshare;
use outbox_seaorm::migration::exclusively;
use outbox_tests::{
    database::TestDatabase,
    for_each_empty_database,
    process::program,
    wait::{TIMEOUT, until},
};
use std::{fs, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

// The database makes no difference, but SQLite doesn't show who waits for a lock.
for_each_empty_database! {
    the_worker_of_the_guide_ends_while_it_waits_for_a_migration_and_while_it_runs on [postgres],
    a_command_ends_while_it_waits_for_a_lock on [postgres],
    the_console_ends_with_success on [postgres],
}

/// A program that has the process id 1.
struct FirstProcess(Child);

impl FirstProcess {
    fn start(name: &str, arguments: &[&str]) -> Self {
        let mut command = unshare(&["--pid", "--fork", "--kill-child"]);
        command.arg(program(name)).args(arguments).stdout(Stdio::piped()).process_group(0);
        Self(command.spawn().expect("`unshare` is installed"))
    }

    /// Sends a signal, and returns the exit code. `unshare` ignores the signal, and passes on the code.
    async fn stop(mut self, signal: &str) -> Option<i32> {
        let kill = format!("kill -{signal} -{}", self.0.id().unwrap());
        assert!(Command::new("sh").args(["-c", &kill]).status().await.unwrap().success());
        timeout(TIMEOUT, self.0.wait()).await.expect("the process ends").unwrap().code()
    }
}

/// Starts a program that migrates, and stops it while it waits for another migration. Returns its exit code.
async fn stop_waiting(database: &TestDatabase, name: &str, arguments: &[&str], signal: &str) -> Option<i32> {
    let mut code = None;
    let migration = exclusively(&database.db, async |_| {
        let process = FirstProcess::start(name, arguments);
        until("it waits for the lock", async || database.waiting_sessions().await > 0).await;
        code = process.stop(signal).await;
        Ok(())
    });
    migration.await.unwrap();
    until("its session has ended", async || database.waiting_sessions().await == 0).await;
    code
}

async fn the_worker_of_the_guide_ends_while_it_waits_for_a_migration_and_while_it_runs(
    database: &TestDatabase,
) {
    let worker = |file: &str| {
        let text = fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let body = text.lines().skip_while(|line| !line.starts_with("async fn worker(")).skip(1);
        body.take_while(|line| *line != "}").collect::<String>()
    };
    let tested = worker("tests/src/bin/relay_process.rs");
    assert!(!tested.is_empty() && worker("docs/relay.md") == tested, "{tested}");
    let arguments = ["worker", &database.url];
    assert_eq!(stop_waiting(database, "relay_process", &arguments, "TERM").await, Some(0));

    outbox_seaorm::migrate(&database.db).await.unwrap();
    let process = FirstProcess::start("relay_process", &arguments);
    until("it runs", async || database.count("outbox_control WHERE kind = 'relay'").await == 1).await;
    assert_eq!(process.stop("TERM").await, Some(0));
}

async fn a_command_ends_while_it_waits_for_a_lock(database: &TestDatabase) {
    let arguments = ["migrate", "up", "--database-url", &database.url];
    for signal in ["TERM", "INT"] {
        assert_eq!(stop_waiting(database, "outbox_command", &arguments, signal).await, Some(143));
    }
}

async fn the_console_ends_with_success(database: &TestDatabase) {
    let arguments = ["--database-url", &database.url, "web", "--listen", "127.0.0.1:0", "--by", "tests"];
    let mut process = FirstProcess::start("outbox_command", &arguments);
    let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
    assert!(lines.next_line().await.unwrap().unwrap().starts_with("http://"));
    assert_eq!(process.stop("TERM").await, Some(0));
}
