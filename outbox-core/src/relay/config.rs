//! The configuration of a relay.

mod serialization;

use crate::{router::CircuitPolicy, row::RetryPolicy, store::PLACEHOLDER_PROGRAM, time_span};
use serde::Serialize;
use std::{
    ffi::OsStr,
    fmt,
    path::Path,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The configuration of a relay. A relay [validates](Self::validate) it when it starts.
///
/// All fields have defaults. End with `..RelayConfig::default()`, because later versions add fields.
///
/// # Files and the environment
///
/// The configuration deserializes from any self-describing format, with the names of its fields as keys. A missing key keeps
/// its default, and an unknown one is an error. A number can be a string, as in an environment variable. A duration needs a
/// unit, even if it is zero, and `"forever"` stands for `None`.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::RelayConfig;
///
/// let file = r#"{ "concurrency": "8", "lease": "1m30s", "retention": { "dispatched": "forever" } }"#;
/// let config: RelayConfig = serde_json::from_str(file)?;
/// assert_eq!((config.concurrency, config.lease.as_secs(), config.retention.dispatched), (8, 90, None));
/// # assert_eq!(config.program, "", "a doctest is no program");
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RelayConfig {
    /// The relay's name, which operators see; 1 to 150 bytes, default: the host name. Each run of a relay appends the
    /// process id, a number and random digits, so relays can have the same name.
    pub name: String,
    /// The name shared by all relays of one service or worker; up to 150 bytes, default: the name of the executable.
    /// Programs with different handlers need different names, even if they are the same executable with other
    /// arguments. If the name is empty, as in Cargo tests and examples, other relays keep events for this relay's
    /// handlers only while this relay runs.
    pub program: String,
    /// How long this relay leaves an event to another program that has stopped; default `None`: until that program is
    /// back. This applies if that program has all of this relay's handlers for the event, and more. Waiting keeps the
    /// order between the handlers. After this time, this relay calls its own handlers, and queues a copy of the event
    /// for each missing handler. Events always wait for about 30 s. After a crash, the wait can end up to a minute
    /// early.
    #[serde(serialize_with = "time_span::serialize")]
    pub wait_for_programs: Option<Duration>,
    /// The number of rows that a relay usually claims and keeps in memory; 1 to 1,000, default 100. During a backlog
    /// the relay holds up to twenty times as many rows (five times on SQLite), provided that its handlers can finish those
    /// rows in 100 ms or handle them concurrently. `max_payload_bytes` limits the memory.
    pub batch_size: u32,
    /// The number of rows that are handled concurrently; 1 to 10,000, default 32. Other claimed rows wait in memory,
    /// and are released after half of their lease without using an attempt. This limit, `batch_size` and
    /// `max_payload_bytes` apply separately to events and to deliveries.
    pub concurrency: usize,
    /// Maximum payload bytes of claimed rows; more than zero, default 32 MiB. The last row of a claim can exceed it.
    /// While payloads are read and decoded, the process needs up to five times as much.
    pub max_payload_bytes: u64,
    /// The number of consecutive crashes after which a row that was running in all of them becomes a dead letter; 2 to
    /// 1,000, default 4. The row runs alone the last time, so that no other row is blamed.
    pub max_crashes: u32,
    /// How long a claim lasts; 100 ms to 24 h, default 30 s. The relay renews it while a handler runs. After a crash,
    /// rows are recovered when it has expired.
    #[serde(serialize_with = "time_span::serialize")]
    pub lease: Duration,
    /// The timeout of one handler call; more than zero, at most 24 h, default 30 s. It can be longer than `lease`.
    /// [`RouterBuilder::timeout`](crate::RouterBuilder::timeout) sets it for a single handler.
    #[serde(serialize_with = "time_span::serialize")]
    pub handler_timeout: Duration,
    /// The shortest wait after a claim that returned fewer rows than requested; default 50 ms. The wait doubles up to
    /// `poll_max` while no rows are found.
    #[serde(serialize_with = "time_span::serialize")]
    pub poll_min: Duration,
    /// Longest wait between claims; default 1 s. A commit in the same process ends the wait, unless the last eight
    /// commits had no event for this relay. An idle relay also checks for pauses and for rows of crashed relays only
    /// this often.
    #[serde(serialize_with = "time_span::serialize")]
    pub poll_max: Duration,
    /// How long running handlers can continue when the relay stops; at most 24 h, default 20 s.
    #[serde(serialize_with = "time_span::serialize")]
    pub shutdown_timeout: Duration,
    /// When and how often failed rows are retried. [`RouterBuilder::retry`](crate::RouterBuilder::retry) sets it for a
    /// single event.
    pub retry: RetryPolicy,
    /// When the circuit breaker stops calling a failing handler, and for how long.
    pub circuit: CircuitPolicy,
    /// How long finished rows are kept.
    pub retention: Retention,
    /// A placeholder for settings of later versions. Fill it with `..RelayConfig::default()`.
    #[doc(hidden)]
    #[serde(skip)]
    pub more: (),
}

/// How long finished rows are kept. Unfinished rows are never deleted.
///
/// Each relay purges about once a minute, in batches of 1,000 rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Retention {
    /// How long to keep dispatched rows, cancelled events, and events that were given up as too late; default 7 days.
    /// `None`: forever. `Some(Duration::ZERO)` deletes a row instead of marking it as dispatched, which is cheaper on
    /// PostgreSQL. A save that has to find out whether an earlier save was committed can then return
    /// `SaveError::LastSaveUnknown`.
    #[serde(serialize_with = "time_span::serialize")]
    pub dispatched: Option<Duration>,
    /// How long to keep dead letters that an operator has skipped, or has replayed successfully; default `None`:
    /// forever. A replayed dead letter stays at least until the new row that the replay created is deleted.
    #[serde(serialize_with = "time_span::serialize")]
    pub resolved: Option<Duration>,
    /// How long to keep the records of failed attempts of dispatched, resolved or deleted rows, and the recorded
    /// calls of deleted rows; default 30 days. `None`: forever.
    #[serde(serialize_with = "time_span::serialize")]
    pub history: Option<Duration>,
    /// A placeholder for settings of later versions. Fill it with `..Retention::default()`.
    #[doc(hidden)]
    #[serde(skip)]
    pub more: (),
}

impl Default for Retention {
    fn default() -> Self {
        Self { dispatched: Some(7 * DAY), resolved: None, history: Some(30 * DAY), more: () }
    }
}

impl Default for RelayConfig {
    fn default() -> Self {
        Self {
            name: host_name(),
            program: program_name(&std::env::current_exe().unwrap_or_default()),
            wait_for_programs: None,
            batch_size: 100,
            concurrency: 32,
            max_payload_bytes: 32 * 1024 * 1024,
            max_crashes: 4,
            lease: Duration::from_secs(30),
            handler_timeout: Duration::from_secs(30),
            poll_min: Duration::from_millis(50),
            poll_max: Duration::from_secs(1),
            shutdown_timeout: Duration::from_secs(20),
            retry: RetryPolicy::default(),
            circuit: CircuitPolicy::default(),
            retention: Retention::default(),
            more: (),
        }
    }
}

fn host_name() -> String {
    let host = whoami::hostname().ok().filter(|host| !host.is_empty());
    host.as_deref().unwrap_or("relay").chars().take(100).collect()
}

/// The name of an executable, or nothing for a test or an example. The name of a test changes with its build, and the next
/// build would wait for the handlers of the previous one.
fn program_name(executable: &Path) -> String {
    let mut parts = executable.iter().rev().map(OsStr::to_string_lossy);
    let [name, folder, hash] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let name = name.trim_end_matches(".exe");
    // Cargo builds a test as `HASH/out/NAME-HASH`.
    let is_test = folder == "out" && name.ends_with(&format!("-{hash}")) && hash.len() == 16;
    // The doctests of all crates have this name, so they would count as builds of one program.
    let is_doctest = name == "rust_out" && folder.starts_with("rustdoctest");
    if is_test || is_doctest || folder == "examples" {
        return String::new();
    }
    name.get(..name.floor_char_boundary(150)).unwrap_or_default().to_owned()
}

/// The counter that gives the relays of one process different names.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);
/// A random id of this process, for relay names. Containers can share their host names and process ids.
static PROCESS: LazyLock<u32> = LazyLock::new(|| fastrand::u32(..));

/// Whether a relay with this unique name runs in this process.
pub(super) fn is_of_this_process(unique_name: &str) -> bool {
    unique_name.ends_with(&format!(":{:08x}", *PROCESS))
}

/// All problems of a [`RelayConfig`].
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigError(Vec<String>);

impl ConfigError {
    pub(crate) fn of(problem: &str) -> Self {
        Self(vec![problem.to_owned()])
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the relay's configuration is invalid:")?;
        self.0.iter().try_for_each(|problem| write!(f, "\n  - {problem}"))
    }
}

/// Prints the `Display` text, because `main` prints a returned error with `Debug`.
impl fmt::Debug for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for ConfigError {}

const DAY: Duration = Duration::from_hours(24);

impl RelayConfig {
    /// Generates a new name for each start of a relay, at most 200 bytes. The name must be unique, because relays
    /// ignore heartbeats that carry their own name.
    pub(super) fn unique_name(&self) -> String {
        let process = std::process::id();
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        format!("{}:{process}:{number}:{:08x}", self.name, *PROCESS)
    }

    fn name_rules(&self) -> [(bool, String); 3] {
        [
            (
                (1..=150).contains(&self.name.len()) && !self.name.contains('\0'),
                format!("name must have 1 to 150 bytes and no NUL, it has {}", self.name.len()),
            ),
            (
                self.program.len() <= 150 && !self.program.contains('\0'),
                format!("program must have at most 150 bytes and no NUL, it has {}", self.program.len()),
            ),
            (
                self.program != PLACEHOLDER_PROGRAM,
                format!("program can't be {PLACEHOLDER_PROGRAM:?}, which this library uses"),
            ),
        ]
    }

    fn size_rules(&self) -> [(bool, String); 4] {
        [
            (
                (1..=1_000).contains(&self.batch_size),
                format!("batch_size must be 1 to 1000, it is {}", self.batch_size),
            ),
            (
                (1..=10_000).contains(&self.concurrency),
                format!("concurrency must be 1 to 10000, it is {}", self.concurrency),
            ),
            (
                self.max_payload_bytes > 0,
                "max_payload_bytes must be more than zero; use u64::MAX for no limit".to_owned(),
            ),
            (
                (2..=1_000).contains(&self.max_crashes),
                format!("max_crashes must be 2 to 1000, it is {}", self.max_crashes),
            ),
        ]
    }

    /// Checks all fields.
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] that lists all problems.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let rules = [
            (
                (Duration::from_millis(100)..=DAY).contains(&self.lease),
                format!("lease must be 100 ms to 24 h, it is {:?}", self.lease),
            ),
            (
                !self.handler_timeout.is_zero() && self.handler_timeout <= DAY,
                format!(
                    "handler_timeout must be more than zero and at most 24 h, it is {:?}",
                    self.handler_timeout
                ),
            ),
            (
                (Duration::from_millis(1)..=self.poll_max).contains(&self.poll_min) && self.poll_max <= DAY,
                format!(
                    "poll_min ({:?}) must be at least 1 ms and at most poll_max ({:?}), which may be 24 h",
                    self.poll_min, self.poll_max
                ),
            ),
            (
                self.shutdown_timeout <= DAY,
                format!("shutdown_timeout must be at most 24 h, it is {:?}", self.shutdown_timeout),
            ),
            (
                (Duration::from_millis(1)..=self.circuit.cap).contains(&self.circuit.base)
                    && self.circuit.cap <= Duration::from_hours(1),
                format!(
                    "circuit.base ({:?}) must be at least 1 ms and at most circuit.cap ({:?}), which may be 1 h",
                    self.circuit.base, self.circuit.cap
                ),
            ),
            (
                (1..=1_000).contains(&self.circuit.failures),
                format!("circuit.failures must be 1 to 1000, it is {}", self.circuit.failures),
            ),
            (
                self.retention.ages().all(|age| age <= 36_500 * DAY),
                "retention must be at most 100 years; use None to keep rows forever".to_owned(),
            ),
        ];
        let broken = self
            .name_rules()
            .into_iter()
            .chain(self.size_rules())
            .chain(rules)
            .filter(|(holds, _)| !holds)
            .map(|(_, problem)| problem);
        let retry = self.retry.problems().into_iter().map(|problem| format!("retry.{problem}"));
        let problems: Vec<_> = broken.chain(retry).collect();
        if problems.is_empty() { Ok(()) } else { Err(ConfigError(problems)) }
    }
}

impl Retention {
    /// Whether a row is deleted instead of being marked as dispatched.
    pub(crate) fn deletes_immediately(&self) -> bool {
        self.dispatched == Some(Duration::ZERO)
    }

    fn ages(&self) -> impl Iterator<Item = Duration> {
        [self.dispatched, self.resolved, self.history].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(RelayConfig::default().validate(), Ok(()));
    }

    #[test]
    fn tests_and_examples_have_no_program_name() {
        assert_eq!(RelayConfig::default().program, "", "this test is {:?}", std::env::current_exe());
        assert_eq!(program_name(Path::new("/shop/target/debug/examples/hello")), "");
        assert_eq!(program_name(Path::new("/tmp/rustdoctesti8pRBB/rust_out")), "");
    }

    #[test]
    fn a_service_has_the_name_of_its_executable() {
        for (executable, name) in [
            ("/shop/target/release/worker", "worker"),
            ("/worker.exe", "worker"),
            ("/out/worker", "worker"),
            ("/srv/shop/out/worker-shop", "worker-shop"),
        ] {
            assert_eq!(program_name(Path::new(executable)), name);
        }
    }

    #[test]
    fn each_run_has_its_own_name_that_fits_its_column() {
        let config = RelayConfig { name: "x".repeat(150), ..RelayConfig::default() };
        assert_eq!(config.validate(), Ok(()));
        let (first, second) = (config.unique_name(), config.unique_name());
        assert!(first != second && second.len() <= 200, "{first} {second}");
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let config = RelayConfig {
            name: String::new(),
            program: "x".repeat(151),
            batch_size: 0,
            concurrency: 0,
            max_payload_bytes: 0,
            max_crashes: 1,
            lease: Duration::from_millis(1),
            handler_timeout: Duration::ZERO,
            poll_min: Duration::from_secs(2),
            shutdown_timeout: Duration::MAX,
            retry: RetryPolicy { max_attempts: 0, base: Duration::ZERO, cap: Duration::MAX, more: () },
            circuit: CircuitPolicy { failures: 0, base: Duration::ZERO, ..CircuitPolicy::default() },
            retention: Retention { history: Some(Duration::MAX), ..Retention::default() },
            ..RelayConfig::default()
        };
        let ConfigError(problems) = config.validate().unwrap_err();
        assert_eq!(problems.len(), 16, "{problems:#?}");
    }
}
