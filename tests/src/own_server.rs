//! Servers that a test stops and restarts, or needs alone. `scripts/servers/own.sh` runs them.

use std::{
    env, fs,
    io::{BufRead, BufReader},
    mem,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

/// How many bytes of a server's log are printed when a test fails.
const LOG_SHOWN: usize = 4_000;

/// A port that belongs to this process until it ends, also while no server listens on it.
///
/// # Panics
///
/// If all are taken.
pub fn free_port() -> u16 {
    let is_reserved = |port: u16| {
        let lock = fs::File::create(env::temp_dir().join(format!("outbox-test-port-{port}")));
        let lock = lock.ok().filter(|lock| lock.try_lock().is_ok());
        lock.filter(|_| TcpListener::bind(("127.0.0.1", port)).is_ok()).map(mem::forget).is_some()
    };
    // Below the ports of `scripts/servers.sh`, and those that the system gives to clients.
    (14_100..20_000).find(|port| is_reserved(*port)).expect("a free port")
}

/// A server that belongs to one test.
#[derive(Debug)]
pub struct OwnServer {
    /// Its URL, which stays the same.
    pub url: String,
    name: &'static str,
    port: u16,
    directory: PathBuf,
    variables: Vec<(&'static str, String)>,
    process: Option<Child>,
}

impl OwnServer {
    /// Starts a server by the name of its script: `nats`, `rabbitmq`, `kafka`, `artemis` or `postgres`.
    pub fn start(name: &'static str) -> Self {
        Self::start_with(name, Vec::new())
    }

    /// The same, with environment variables for the script.
    pub fn start_with(name: &'static str, variables: Vec<(&'static str, String)>) -> Self {
        let port = free_port();
        let directory = env::temp_dir().join(format!("outbox-own-{name}-{port}"));
        // A test that was killed has left its data.
        drop(fs::remove_dir_all(&directory));
        let mut server = Self { url: String::new(), name, port, directory, variables, process: None };
        server.restart();
        server
    }

    /// Starts the server again, with what it has stored.
    ///
    /// # Panics
    ///
    /// If it doesn't start.
    pub fn restart(&mut self) {
        let mut process = self.script().stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let output = process.stdout.take().unwrap();
        self.process = Some(process);
        self.url.clear();
        BufReader::new(output).read_line(&mut self.url).unwrap();
        self.url.truncate(self.url.trim_end().len());
        assert!(!self.url.is_empty(), "{} didn't start; its last messages are above", self.name);
    }

    /// Sets an environment variable for the next start.
    pub fn set(&mut self, name: &'static str, value: &str) {
        self.variables.push((name, value.to_owned()));
    }

    /// The path of a certificate or a key that the script has made.
    pub fn tls_file(&self, name: &str) -> PathBuf {
        self.directory.join("tls").join(name)
    }

    /// What the server has logged so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.join("log")).unwrap_or_default()).into_owned()
    }

    fn script(&self) -> Command {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/servers/own.sh");
        let mut command = Command::new("bash");
        command.arg(script).args([self.name, &self.port.to_string()]).arg(&self.directory);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Stops the server, and returns when it has ended.
    pub fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        drop(Command::new("kill").arg(process.id().to_string()).status());
        drop(process.wait());
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        self.stop();
        if thread::panicking() {
            let log = fs::read(self.directory.join("log")).unwrap_or_default();
            let end = String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_SHOWN)..]);
            eprintln!("the log of {} ends with:\n{end}", self.name);
        }
        drop(self.script().arg("remove").status());
    }
}
