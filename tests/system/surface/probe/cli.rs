//! Commands and flags from the help texts, and JSON keys from the output of commands.

use super::Surface;
use outbox_cli::Console;
use serde_json::Value;
use std::io;

pub(super) const BESIDE_A_RELAY: &[&str] = &[
    "events",
    "handlers",
    "catch-up --handler probe.handle --since 1d --by ann --dry-run",
    "pause --handler probe.other --by ann --reason test",
    "status",
    "doctor",
    "resume --handler probe.other",
    "publish-again --publication probe.all --since 1d --until 0s --by ann --dry-run",
];

/// Row 99 doesn't exist.
pub(super) const WITHOUT_A_RELAY: &[&str] = &[
    "replay --all --by ann --dry-run",
    "replay 2 99 --by ann --reason test",
    "skip 4 99 --by ann --reason test --yes",
    "retry-now 5 99",
    "release 99 --yes",
    "process-again 1 99 --by ann --yes",
    "status",
    "list --payload --limit 8",
    "list --limit 1",
    "show 2 --payload",
    "show 8",
    "erase --header probe=yes --yes",
    "retire probe.all --by ann --yes",
    "forget probe --retire",
    "purge --older-than 1d --dry-run",
    "purge --older-than 1d --yes",
    "backfill list",
    "migrate up",
    "migrate status",
    "migrate sql sqlite",
];

/// Runs a command in this process. Returns its exit code and standard output.
async fn run(arguments: impl IntoIterator<Item = &str>) -> (u8, String) {
    let (reader, writer) = io::pipe().unwrap();
    let output = std::thread::spawn(|| io::read_to_string(reader).unwrap());
    let mut console = Console::new(Box::new(io::empty()), Box::new(writer), Box::new(io::sink()), false);
    let exit = Box::pin(outbox_cli::run(["outbox"].into_iter().chain(arguments), &mut console)).await;
    drop(console);
    (exit.code(), output.join().unwrap())
}

/// Lines such as `outbox list`, `outbox list --limit VALUE`, `outbox list --status dead` and `env DATABASE_URL`.
pub(super) async fn flags() -> Surface {
    let mut surface = Surface::new();
    let mut commands = vec!["outbox".to_owned()];
    while let Some(command) = commands.pop() {
        let (code, help) = run(command.split(' ').skip(1).chain(["-h"])).await;
        assert_eq!(code, 0, "{command}");
        let listed =
            between(&help, "Commands:\n", "\n\n").lines().filter_map(|line| line.split_whitespace().next());
        commands.extend(listed.filter(|name| *name != "help").map(|name| format!("{command} {name}")));
        for line in help.lines().map(str::trim).filter(|line| line.starts_with(['-', '<'])) {
            let usage = line.split("  ").next().unwrap();
            let flag = usage.split(' ').find(|word| word.starts_with("--"));
            let start = flag.map_or(command.clone(), |flag| format!("{command} {flag}"));
            let values = between(line, "[possible values: ", "]").split_terminator(", ");
            surface.extend(values.map(|value| format!("{start} {value}")));
            surface.extend(
                between(line, "[env: ", "]").split_terminator('=').next().map(|name| format!("env {name}")),
            );
            surface.insert(if usage.contains('<') { start + " VALUE" } else { start });
        }
        surface.insert(command);
    }
    surface
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start).and_then(|(_, rest)| rest.split(end).next()).unwrap_or_default()
}

/// Lines such as `json status .events[].ready number`. A key whose value is `null` has no type.
pub(super) async fn json(url: &str, commands: &[&str]) -> Surface {
    let mut surface = Surface::new();
    for command in commands {
        let (_, output) = run(command.split(' ').chain(["--json", "--database-url", url])).await;
        let value = serde_json::from_str(&output).unwrap_or_else(|error| panic!("{command}: {error}"));
        let name = command.split(' ').next().unwrap();
        let dry_run = if command.ends_with("--dry-run") { " --dry-run" } else { "" };
        keys(&format!("json {name}{dry_run} "), &value, &mut surface);
    }
    surface
}

fn keys(path: &str, value: &Value, surface: &mut Surface) {
    let kind = match value {
        Value::Object(object) => {
            return object.iter().for_each(|(key, value)| keys(&format!("{path}.{key}"), value, surface));
        }
        Value::Array(items) => {
            for item in items {
                keys(&format!("{path}[]"), item, surface);
            }
            " list"
        }
        Value::Null => "",
        Value::Bool(_) => " boolean",
        Value::Number(_) => " number",
        Value::String(_) => " string",
    };
    surface.insert(format!("{path}{kind}"));
}
