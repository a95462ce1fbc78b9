//! Compared programs.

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

/// Amount of work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) rounds: usize,
    pub(crate) rows: usize,
    /// Duration of a constant load.
    pub(crate) seconds: usize,
}

/// Events per second of a constant load.
const RATE: usize = 200;

/// The last release of this library.
const RELEASE: &str = "6fa3949";

/// Whether the variable `PEERS` allows a folder of `benches/peers`.
fn is_wanted(directory: &str) -> bool {
    std::env::var("PEERS").map_or(true, |peers| peers.split(',').any(|peer| peer == directory))
}

impl Subject {
    fn own(name: &str, subject: &str, arguments: &[String], events: usize) -> Self {
        Self {
            name: name.to_owned(),
            program: Some(std::env::current_exe().expect("a program")),
            start: ["--as", subject].map(str::to_owned).to_vec(),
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
        self.name.starts_with(RELEASE)
            || self.is_own() && !["raw", "raw-text", "plain", "notify"].contains(&&*self.start[1])
    }

    /// Builds the peers.
    pub(crate) fn peers() -> Vec<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let target = root.parent().expect("a workspace").join("target/peers");
        let build = |(directory, name, unsettled): (&str, &str, Option<&'static str>)| {
            let mut cargo = std::process::Command::new("cargo");
            cargo
                .args(["build", "--release", "--locked", "--quiet"])
                .current_dir(root.join("peers").join(directory))
                .env("CARGO_TARGET_DIR", &target);
            let is_built = is_wanted(directory) && cargo.status().is_ok_and(|status| status.success());
            let program = is_built.then(|| target.join("release").join(format!("peer-{directory}")));
            let (start, arguments) = (Vec::new(), Vec::new());
            Self { name: name.to_owned(), program, start, arguments, events: 0, unsettled }
        };
        let hexeract = "SELECT count(*) FROM hx_outbox WHERE delivered_at IS NULL";
        [
            ("hexeract", "hexeract-outbox 0.6", Some(hexeract)),
            ("obix", "obix 0.16, an event a commit", None),
            ("gears", "cf-gears-toolkit-db 0.17", None),
        ]
        .map(build)
        .to_vec()
    }

    /// Builds the last release.
    fn release() -> Self {
        let mut script = std::process::Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("build.sh"));
        script
            .args([RELEASE, "usual", "benches/peers/release/main.rs"])
            .stderr(std::process::Stdio::inherit());
        let built = is_wanted("release").then(|| script.output().ok()).flatten();
        let built = built.filter(|output| output.status.success());
        let program = built.map(|output| String::from_utf8_lossy(&output.stdout).trim().into());
        Self { program, start: Vec::new(), ..Self::own(RELEASE, "", &[], 0) }
    }

    fn with_arguments(&self, arguments: &[String], events: usize, more: &str) -> Self {
        Self { name: format!("{}{more}", self.name), arguments: arguments.to_vec(), events, ..self.clone() }
    }

    /// Subjects of a scenario.
    pub(crate) fn of(scenario: &str, peers: &[Self], size: Size) -> Vec<Self> {
        match scenario {
            "usual" => Self::usual(peers, size.rows, 1_000),
            "one" => Self::usual(peers, size.rows / 2, 1),
            "s1" => Self::saving(peers, size.rows / 4),
            "s2" | "s7" => Self::draining(peers, size.rows),
            "s3" | "s5" | "s8" => Self::steady(scenario, peers, size.seconds),
            "s4" => {
                let (arguments, rows) = (words("work", &[size.rows / 4]), size.rows / 4);
                let mut all = vec![Self::own("this library, lease 3 s", "ours", &arguments, rows)];
                let leases = [", a batch leased for 3 s", ", lost after 3 s", ", lease 3 s"];
                all.extend(
                    peers
                        .iter()
                        .zip(leases)
                        .map(|(peer, lease)| peer.with_arguments(&arguments, rows, lease)),
                );
                all
            }
            "s6" => {
                let (arguments, rows) = (words("order", &[size.rows / 4, 2]), size.rows / 4);
                let mut all = vec![
                    Self::own(
                        "raw statements without order, 2 clients",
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

    /// Subjects that need a round trip for each event get fewer rows, and fewer still if they handle one at a time.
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
        let (own, release) = (Self::own("this library", "ours", &[], 0), Self::release());
        let raw = Self::own("raw statements", "raw", &[], 0);
        let few = rows / if keys == 1 { 30 } else { 8 };
        let mut all = [&raw, &release, &own].map(|subject| with(subject, "single", few)).to_vec();
        for peer in peers {
            all.push(with(peer, "single", if peer.name.starts_with("obix") { rows / 100 } else { few }));
        }
        for (calls, rows) in [("loop", few * 2), ("batch", rows)] {
            let subjects = [&raw, &release, &own].into_iter().chain(peers.last());
            all.extend(subjects.map(|subject| with(subject, calls, rows)));
        }
        all.push(with(&Self::own("this library, two pools", "apart", &[], 0), "batch", rows));
        all
    }

    fn saving(peers: &[Self], rows: usize) -> Vec<Self> {
        let save = |events| words("enqueue", &[rows, events]);
        let arguments = save(1);
        let mut all = vec![
            Self::own("raw statements", "raw", &arguments, rows),
            Self::own("the same, with the event and the COMMIT as one text", "raw-text", &arguments, rows),
            Self::own("this library, with a pool that sends no ping first", "unchecked", &arguments, rows),
            Self::own("SeaORM alone, without an event", "seaorm", &arguments, rows),
            Self::own(
                "this library, with a plain statement for the row, like the others",
                "plain",
                &arguments,
                rows,
            ),
            Self::own("this library", "ours", &arguments, rows),
        ];
        all.extend(peers.iter().map(|peer| peer.with_arguments(&arguments, rows, "")));
        all.push(Self::own("this library, five events", "ours", &save(5), rows));
        all.extend(peers.iter().map(|peer| peer.with_arguments(&save(5), rows, ", five events")));
        all
    }

    fn draining(peers: &[Self], rows: usize) -> Vec<Self> {
        let drain = |workers| words("drain", &[rows, workers]);
        let mut all: Vec<_> = [1, 2, 4]
            .map(|n| Self::own(&format!("raw statements, {n} client(s)"), "raw", &drain(n), rows))
            .to_vec();
        all.extend(
            [1, 2]
                .map(|n| Self::own(&format!("this library, {n} relay(s)"), "this library", &drain(n), rows)),
        );
        all.extend(peers.iter().map(|peer| peer.with_arguments(&drain(1), rows, ", 1 worker")));
        // The other libraries have one worker per log or partition.
        all.extend(peers.iter().take(1).map(|peer| peer.with_arguments(&drain(2), rows, ", 2 workers")));
        all
    }

    /// Latency from commit to handler, with and without failing events.
    fn steady(scenario: &str, peers: &[Self], seconds: usize) -> Vec<Self> {
        let events = RATE * seconds;
        let arguments = |trouble: &str| {
            let mut arguments = words("latency", &[RATE, seconds]);
            arguments.push(trouble.to_owned());
            arguments
        };
        let own = |name, subject, trouble| Self::own(name, subject, &arguments(trouble), events);
        let (mut all, troubles): (_, &[_]) = match scenario {
            "s3" => {
                let two = own("this library, two processes, NOTIFY", "notify", "none");
                let keyed = own("this library, 100 keys", "keys", "none");
                (vec![own("this library, one process", "ours", "none"), keyed, two], &["none"])
            }
            "s5" => {
                let unordered =
                    [own("this library", "ours", "none"), own("this library, 1 % fail", "ours", "fails")];
                let keyed = [
                    own("this library, 100 keys", "keys", "none"),
                    own("this library, one of 100 keys fails", "keys", "fails"),
                ];
                (unordered.into_iter().chain(keyed).collect(), &["none", "fails"])
            }
            _ => {
                let sleeps = own("this library, one of 100 keys sleeps", "keys", "sleeps");
                (vec![own("this library, 100 keys", "keys", "none"), sleeps], &[])
            }
        };
        for peer in peers {
            for trouble in troubles {
                let more = if *trouble == "fails" { ", 1 % fail" } else { "" };
                all.push(peer.with_arguments(&arguments(trouble), events, more));
            }
        }
        all
    }
}

fn words(command: &str, numbers: &[usize]) -> Vec<String> {
    [command.to_owned()].into_iter().chain(numbers.iter().map(ToString::to_string)).collect()
}
