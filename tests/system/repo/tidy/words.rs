use super::{File, code, files, lines_with, none, sources};
use std::collections::BTreeMap;

/// Joins two halves of a word that must not appear in this file.
macro_rules! word {
    ($first:literal $second:literal) => {
        concat!($first, $second)
    };
}

#[test]
fn no_comment_is_a_reminder() {
    let words = [word!("TO" "DO"), word!("FIX" "ME"), word!("XX" "X:"), word!("HA" "CK")];
    let mut found = Vec::new();
    for File { path, text } in files("", &[".rs", ".toml", ".md", ".sh", ".sql", ".yml"]) {
        let lines = text.lines().enumerate().filter(|(_, line)| words.iter().any(|word| line.contains(word)));
        found.extend(lines.map(|(index, line)| format!("{path}:{}: {}", index + 1, line.trim())));
    }
    none("reminders in comments", &found);
}

/// `scripts/test.sh` runs the ignored tests too.
#[test]
fn an_ignored_test_says_what_it_needs() {
    let mut found = Vec::new();
    for File { path, text } in files("", &[".rs"]) {
        let ignored = code(&text).filter(|(_, line)| line.contains(word!("#[ign" "ore")));
        let unexplained = ignored.filter(|(_, line)| !line.contains(" = \"needs "));
        found.extend(unexplained.map(|(number, _)| format!("{path}:{number}")));
    }
    none("ignored for another reason than what they need", &found);
}

#[test]
fn asynchronous_tests_have_processes_of_their_own() {
    let files = ["tests/it", "tests/system", "tests/upgrades"].map(|folder| files(folder, &[".rs"]));
    // Only `scripts/test.sh` runs the tests of the console, and nextest gives each test a process.
    let files = files.into_iter().flatten().filter(|file| !file.path.starts_with("tests/system/browser/"));
    let shared = lines_with(files, &[word!("#[tokio" "::test")]);
    none("under `cargo test`, other tests would wake their relays; use `#[outbox_tests::test]`", &shared);
}

/// The parts of an identifier: `DeadLetter` and `dead_letter` are `dead` and `letter`.
fn parts(identifier: &str) -> Vec<String> {
    let mut spaced = String::new();
    for c in identifier.chars() {
        if c.is_uppercase() {
            spaced.push('_');
        }
        spaced.extend(c.to_lowercase());
    }
    spaced.split('_').filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// The name that a line declares with `pub fn`, `pub struct` and so on, or as a public field.
fn declared(line: &str) -> Option<&str> {
    let declaration = line.trim_start().strip_prefix("pub ")?;
    let words = ["async ", "const ", "fn ", "struct ", "enum ", "trait ", "type ", "mod ", "static ", "use "];
    let mut name = declaration;
    while let Some(rest) = words.iter().find_map(|word| name.strip_prefix(word)) {
        name = rest;
    }
    let end = name.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(name.len());
    Some(&name[..end])
}

#[test]
fn each_concept_has_one_name() {
    assert_eq!(parts("DeadLetterQueue"), ["dead", "letter", "queue"]);
    assert_eq!(declared("    pub async fn nack(&self)"), Some("nack"));
    // Synonym → the name used here.
    let words = BTreeMap::from([
        ("ack", "mark"),
        ("nack", "mark"),
        ("poison", "dead letter"),
        ("dlq", "dead letter"),
        ("requeue", "replay"),
        ("dedup", "inbox"),
        ("poller", "relay"),
        ("dispatcher", "relay"),
        ("bus", "router"),
        ("listener", "handler"),
        ("notification", "event"),
        ("job", "row"),
        ("phase", "status"),
        ("visibility", "lease"),
        ("vacuum", "purge"),
        ("delivered", "dispatched"),
    ]);
    let mut found = Vec::new();
    for File { path, text } in sources() {
        for (number, line) in code(&text) {
            for part in declared(line).map_or_default(parts) {
                // A catch-up is stored as a job.
                let is_catch_up = path.ends_with("/store/job.rs") || path.ends_with("/store/catch_up.rs");
                // Service Bus is the name of a product.
                let is_exempt =
                    (is_catch_up && part == "job") || (path.contains("/outbox-amqp/") && part == "bus");
                if let Some(ours) = words.get(part.as_str()).filter(|_| !is_exempt) {
                    found.push(format!("{path}:{number}: use {ours:?} instead of {part:?}"));
                }
            }
        }
    }
    none("synonyms for names", &found);
}

#[test]
fn the_application_clock_is_read_in_few_places() {
    let clocks = [word!("Utc::" "now("), word!("wall_" "time("), word!("System" "Time")];
    let reads =
        |file: &File| code(&file.text).any(|(_, line)| clocks.iter().any(|clock| line.contains(clock)));
    let found: Vec<_> = sources().filter(|file| !file.path.contains("/testing/")).filter(reads).collect();
    let found: Vec<_> = found.into_iter().map(|file| file.path).collect();
    assert_eq!(
        found,
        [
            // When a token expires.
            "brokers/outbox-amqp/src/service_bus/credential.rs",
            // The times of an attempt and of a signature, and the age of a request.
            "brokers/outbox-webhooks/src/attempt.rs",
            "brokers/outbox-webhooks/src/client.rs",
            "brokers/outbox-webhooks/src/request.rs",
            // An operator's "two hours ago".
            "outbox-cli/src/values.rs",
            "outbox-core/src/clock.rs",
            "outbox-core/src/consume/jump.rs",
            "outbox-core/src/consume/receiver/retention.rs",
            "outbox-core/src/handler/context.rs",
            "outbox-core/src/observe/mod.rs",
            "outbox-core/src/raise/envelope.rs",
            "outbox-core/src/test_clock.rs",
            // Compares it with the database's clock.
            "outbox-seaorm/src/doctor/server.rs",
            // The age of a message id, which has the time of this clock.
            "outbox-seaorm/src/save/last_save.rs",
        ]
    );
}

#[test]
fn examples_import_from_the_crate_that_applications_have() {
    let mut found = Vec::new();
    // The macros of the core name it in the code that they generate.
    for File { path, text } in sources().filter(|file| file.path != "outbox-core/src/lib.rs") {
        let is_shown = |line: &&str| {
            line.trim_start().starts_with("//")
                && line.contains(" use outbox_core::")
                && !line.contains("# use")
                && !line.contains("# mod")
        };
        found.extend(text.lines().filter(is_shown).map(|line| format!("{path}: {}", line.trim())));
    }
    none("begin with a hidden `use outbox_core as outbox_seaorm;`, and import from `outbox_seaorm`", &found);
}
