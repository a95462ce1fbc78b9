//! Compared programs.

use crate::Size;
use std::path::{Path, PathBuf};

/// A program and its arguments.
#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(crate) name: String,
    /// `None` if it could not be built.
    pub(crate) program: Option<PathBuf>,
    /// First arguments, which select one of this library's programs.
    pub(crate) start: Vec<String>,
    pub(crate) arguments: Vec<String>,
    pub(crate) events: usize,
    /// Query that counts unfinished rows, if the subject stores a state for each row.
    pub(crate) unsettled: Option<&'static str>,
}

/// Events per second of a constant load.
const RATE: usize = 200;

const GEARS: &str = "cf-gears-toolkit-db 0.17";
const HEXERACT: &str = "hexeract-outbox 0.6";
const RIVER: &str = "riverqueue 0.5";

/// Whether the variable `PEERS` allows a program of `benches/peers`.
fn is_wanted(file: &str) -> bool {
    std::env::var("PEERS").map_or(true, |peers| peers.split(',').any(|peer| peer == file))
}

impl Subject {
    fn own(name: &str, subject: &str, arguments: &[String], events: usize) -> Self {
        Self {
            name: name.to_owned(),
            program: Some(std::env::current_exe().expect("a program")),
            start: [super::SUBJECT, subject].map(str::to_owned).to_vec(),
            arguments: arguments.to_vec(),
            events,
            unsettled: Some("SELECT count(*) FROM outbox WHERE status <> 'dispatched'"),
        }
    }

    pub(crate) fn is_own(&self) -> bool {
        !self.start.is_empty()
    }

    /// Whether it doesn't need PostgreSQL.
    pub(crate) fn runs_everywhere(&self) -> bool {
        self.is_own() && (self.arguments[0] == "usual" || !["raw", "notify"].contains(&&*self.start[1]))
    }

    pub(crate) fn is_sustained(&self) -> bool {
        self.arguments[0] == "sustained"
    }

    /// The number of handlers that each insert a row for an event.
    pub(crate) fn handlers(&self) -> u8 {
        let has_three = |word: &String| ["three-independent", "five-independent", "three"].contains(&&**word);
        if self.start.iter().chain(&self.arguments).any(has_three) { 3 } else { 1 }
    }

    /// Builds the peers, in the target directory of this program.
    pub(crate) fn peers() -> Vec<Self> {
        let own = std::env::current_exe().expect("a program");
        let target = own.ancestors().nth(2).expect("a target directory");
        let build = |(file, name, unsettled): (&str, &str, Option<&'static str>)| {
            let binary = format!("peer-{file}");
            let mut cargo = std::process::Command::new("cargo");
            cargo
                .args(["build", "--release", "--locked", "--quiet", "--bin", &binary])
                .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("peers"))
                .env("CARGO_TARGET_DIR", target);
            let is_built = is_wanted(file) && cargo.status().is_ok_and(|status| status.success());
            let program = is_built.then(|| target.join("release").join(binary));
            Self {
                name: name.to_owned(),
                program,
                start: Vec::new(),
                arguments: Vec::new(),
                events: 0,
                unsettled,
            }
        };
        let hexeract = "SELECT count(*) FROM hx_outbox WHERE delivered_at IS NULL";
        [("hexeract", HEXERACT, Some(hexeract)), ("gears", GEARS, None), ("river", RIVER, None)]
            .map(build)
            .to_vec()
    }

    fn with_arguments(&self, arguments: &[String], events: usize, more: &str) -> Self {
        Self { name: format!("{}{more}", self.name), arguments: arguments.to_vec(), events, ..self.clone() }
    }

    /// Subjects of a scenario.
    pub(crate) fn of(scenario: &str, peers: &[Self], size: Size) -> Vec<Self> {
        let takes_part =
            |peer: &&Self| peer.name != RIVER || ["save", "sustained", "light"].contains(&scenario);
        let peers: &[Self] = &peers.iter().filter(takes_part).cloned().collect::<Vec<_>>();
        match scenario {
            "sustained" => Self::sustained(peers, size.of(10_000), size.of(15)),
            "light" => Self::light(peers, size.of(180)),
            "usual" => Self::usual(peers, size.of(24_000), 1_000),
            "one" => Self::usual(peers, size.of(6_000), 1),
            "save" => Self::saving(peers, size.of(8_000)),
            "insert" => {
                let rows = size.of(2_000);
                let own = |name, subject| Self::own(name, subject, &words("enqueue", &[rows, 1]), rows);
                vec![
                    own("SeaORM's `insert`, without an event", "insert"),
                    own("`#[on_save]`, an ordered event", "on-save"),
                ]
            }
            "latency" | "failing" => Self::latency(scenario, peers, size.of(2)),
            "crash" => {
                let rows = size.of(3_000);
                let arguments = words("work", &[rows]);
                let mut all = vec![Self::own("this library, lease 3 s", "ours", &arguments, rows)];
                let leases = [", a batch leased for 3 s", ", lease 3 s"];
                all.extend(
                    peers
                        .iter()
                        .zip(leases)
                        .map(|(peer, lease)| peer.with_arguments(&arguments, rows, lease)),
                );
                all
            }
            "order" => {
                let rows = size.of(12_000);
                let arguments = words("order", &[rows, 2]);
                let mut all = vec![
                    Self::own(
                        "bare statements without order, 2 clients",
                        "raw",
                        &words("drain", &[rows, 2]),
                        rows,
                    ),
                    Self::own("this library, 2 relays", "ours", &arguments, rows),
                ];
                all.extend(peers.iter().map(|peer| peer.with_arguments(&arguments, rows, "")));
                all
            }
            other => panic!("unknown scenario {other}"),
        }
    }

    /// Subjects that need a round trip for each event get fewer rows.
    fn usual(peers: &[Self], rows: usize, keys: usize) -> Vec<Self> {
        let with = |subject: &Self, calls: &str, rows: usize| {
            let arguments = [words("usual", &[rows, keys]), vec![calls.to_owned()]].concat();
            let more = match calls {
                "single" => ", a commit for each",
                "loop" => ", an INSERT for each",
                _ => ", batches",
            };
            subject.with_arguments(&arguments, rows, more)
        };
        let own = Self::own("this library", "ours", &[], 0);
        let raw = Self::own("bare statements", "raw", &[], 0);
        let few = rows / if keys == 1 { 30 } else { 8 };
        let mut all = [&raw, &own].map(|subject| with(subject, "single", few)).to_vec();
        all.extend(peers.iter().map(|peer| with(peer, "single", few)));
        for (calls, rows) in [("loop", few * 2), ("batch", rows)] {
            let subjects = [&raw, &own].into_iter().chain(peers.last());
            all.extend(subjects.map(|subject| with(subject, calls, rows)));
        }
        all
    }

    fn sustained(peers: &[Self], ageing_events: usize, seconds: usize) -> Vec<Self> {
        let arguments = words("sustained", &[ageing_events, seconds]);
        let own = |name, subject| Self::own(name, subject, &arguments, ageing_events);
        let peer = |name: &str, calls: &str, more| {
            let arguments = [arguments.clone(), vec![calls.to_owned()]].concat();
            let peer = peers.iter().find(|peer| peer.name == name);
            peer.map(|peer| peer.with_arguments(&arguments, ageing_events, more))
        };
        // Each class of handlers, followed by the other libraries of that class.
        let all = [
            Some(own("this library, batches with `Tx`", "batches")),
            peer(GEARS, "batches", ", batches"),
            Some(own("this library, on a pool", "pool")),
            Some(own("this library, on a pool, independent", "independent-pool")),
            peer(HEXERACT, "single", ""),
            Some(own("this library, on a pool, three independent", "three-independent")),
            Some(own("this library, on a pool, five independent", "five-independent")),
            peer(HEXERACT, "three", ", three INSERTs"),
            Some(own("this library, a `Tx` for each event", "ours")),
            Some(own("this library, a `Tx` for each event, independent", "independent-tx")),
            peer(RIVER, "single", ""),
            peer(GEARS, "single", ", a commit for each event"),
        ];
        all.into_iter().flatten().collect()
    }

    /// The seconds stand for the events, so that requests are counted for each second.
    fn light(peers: &[Self], seconds: usize) -> Vec<Self> {
        let own = [("this library, independent", "independent-pool"), ("this library, ordinary", "pool")];
        let own = own.map(|(name, subject)| Self::own(name, subject, &[], 0));
        let at_rates = |subject: &Self| {
            [0, 1, 10].map(|rate| {
                subject.with_arguments(
                    &words("light", &[rate, seconds]),
                    seconds,
                    &format!(", {rate} a second"),
                )
            })
        };
        own.iter().chain(peers).flat_map(at_rates).collect()
    }

    fn saving(peers: &[Self], rows: usize) -> Vec<Self> {
        let save = |events| words("enqueue", &[rows, events]);
        let arguments = save(1);
        let mut all = vec![
            Self::own("bare statements", "raw", &arguments, rows),
            Self::own("SeaORM alone, without an event", "seaorm", &arguments, rows),
            Self::own("this library, `#[on_save]`", "on-save", &arguments, rows),
            Self::own("this library, an aggregate", "ours", &arguments, rows),
            Self::own("this library, 100 ordering keys", "keys", &arguments, rows),
        ];
        all.extend(peers.iter().map(|peer| peer.with_arguments(&arguments, rows, "")));
        all.push(Self::own("this library, five events", "ours", &save(5), rows * 5));
        all
    }

    /// Latency from commit to handler, with and without failing events.
    fn latency(scenario: &str, peers: &[Self], seconds: usize) -> Vec<Self> {
        let events = RATE * seconds;
        let arguments = |trouble: &str| {
            let mut arguments = words("latency", &[RATE, seconds]);
            arguments.push(trouble.to_owned());
            arguments
        };
        let own = |name, subject, trouble| Self::own(name, subject, &arguments(trouble), events);
        let (mut all, trouble) = if scenario == "latency" {
            let two = own("this library, two processes, NOTIFY", "notify", "none");
            (
                vec![own("this library", "ours", "none"), own("this library, 100 keys", "keys", "none"), two],
                "none",
            )
        } else {
            let fails = own("this library, one of 100 keys fails", "keys", "fails");
            (vec![fails, own("this library, one of 100 keys hangs", "keys", "sleeps")], "fails")
        };
        all.extend(peers.iter().map(|peer| peer.with_arguments(&arguments(trouble), events, "")));
        all
    }
}

fn words(command: &str, numbers: &[usize]) -> Vec<String> {
    [command.to_owned()].into_iter().chain(numbers.iter().map(ToString::to_string)).collect()
}
