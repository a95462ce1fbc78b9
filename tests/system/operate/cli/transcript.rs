//! Checks the examples in `docs/cli.md` against real output. `OUTBOX_TRANSCRIPT=overwrite` updates them.

use super::{dead, dead_letter, delivered_order};
use outbox_core::{ErrorClass, OutboxStore};
use outbox_tests::{
    command::{Finished, outbox},
    conformance::{BESIDE, mark, request},
    database::{Backend, TestDatabase},
    events::placed,
    subject::{Sql, Subject},
};
use std::{fs, path::Path};

const COMMANDS: [&[&str]; 16] = [
    &["status"],
    &["handlers"],
    &["doctor"],
    &["list", "--replayable"],
    &["show", "1"],
    &["replay", "--event", "orders.order-placed", "--class", "timeout", "--dry-run"],
    &["replay", "1", "--by", "ann", "--reason", "the mail server is back"],
    &["skip", "2"],
    &["skip", "2", "--by", "ann", "--reason", "the order was cancelled", "--yes"],
    &["show", "1", "--json"],
    &["release", "3", "--yes"],
    &["publish-again", "--publication", "broker.orders", "--since", SINCE, "--dry-run"],
    &["publish-again", "--publication", "broker.orders", "--since", SINCE, "--by", "ann", "--yes"],
    &["catch-up", "--handler", "mail.confirm-order", "--since", SINCE],
    &["list", "--handler", "broker.orders"],
    &["migrate", "status"],
];
/// Before all events; shown as the time of the other examples.
const SINCE: &str = "2020-01-01 00:00:00";
const BEGIN: &str = "<!-- Generated; see tests/system/operate/cli/transcript.rs. -->\n\n```text\n";
const END: &str = "```\n";

/// Creates a dead letter without a key, one that blocks its key, a row behind it, a delivered event, and a live relay.
async fn fixture(database: &TestDatabase) {
    let subject = Sql::new(database);
    dead_letter(&subject, placed(1), ErrorClass::Timeout).await;
    let of_order = |n| placed(n).with_ordering_key("order 7");
    subject.append(&[of_order(2), of_order(3)]).await;
    let claim = request(1);
    let found = subject.store().claim_ordered(&claim, BESIDE).await.unwrap();
    mark(&subject, claim.token, &found.rows, &dead(ErrorClass::Terminal), None).await;
    // The relay sees that the key is blocked.
    subject.store().claim_ordered(&claim, BESIDE).await.unwrap();
    delivered_order(&subject).await;
}

/// Replaces times, message ids and the file name by fixed ones of the same length.
fn normalize(text: &str, file: &str) -> String {
    let text = text.replace(file, "shop.sqlite");
    let mut normalized = String::with_capacity(text.len());
    let mut rest = &*text;
    'text: while let Some(first) = rest.chars().next() {
        for (pattern, replacement) in [
            ("dddd-dd-dd dd:dd:dd", "2026-11-30 12:00:00"),
            ("dddd-dd-ddTdd:dd:dd.ddddddZ", "2026-11-30T12:00:00.000000Z"),
            ("xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx", "019ad4f0-0000-7000-8000-000000000000"),
        ] {
            if rest.len() >= pattern.len()
                && pattern.chars().zip(rest.chars()).all(|(pattern, c)| matches_pattern(pattern, c))
            {
                normalized.push_str(replacement);
                rest = &rest[pattern.len()..];
                continue 'text;
            }
        }
        normalized.push(first);
        rest = &rest[first.len_utf8()..];
    }
    normalized
}

fn matches_pattern(pattern: char, c: char) -> bool {
    match pattern {
        'd' => c.is_ascii_digit(),
        'x' => c.is_ascii_hexdigit(),
        other => c == other,
    }
}

fn quoted(argument: &&str) -> String {
    if argument.contains(' ') { format!("'{argument}'") } else { (*argument).to_owned() }
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_examples_in_the_docs_are_real_output() {
    let path = concat!(module_path!(), "::transcript");
    let database = TestDatabase::ready(Backend::Sqlite, path).await;
    fixture(&database).await;
    let file = database.url.trim_start_matches("sqlite://").trim_end_matches("?mode=rwc");
    let mut transcript = String::new();
    for arguments in COMMANDS {
        let ended = outbox(&database, arguments).await;
        let words: Vec<_> = arguments.iter().map(quoted).collect();
        let code = ended.code.filter(|code| *code != 0).map(|code| format!("[exit code {code}]\n"));
        let code = code.unwrap_or_default();
        let Finished { out, err, .. } = ended;
        transcript.extend(["$ outbox ", &words.join(" "), "\n", &out, &err, &code, "\n"]);
    }
    let transcript = format!("{}\n", normalize(&transcript, file).trim_end());
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/cli.md");
    let text = fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once(BEGIN).expect("docs/cli.md has a place for the transcript");
    let (shown, after) = rest.split_once(END).unwrap();
    if std::env::var("OUTBOX_TRANSCRIPT").is_ok_and(|value| value == "overwrite") {
        fs::write(&page, format!("{before}{BEGIN}{transcript}{END}{after}")).unwrap();
    } else {
        assert_eq!(shown, transcript, "update it with OUTBOX_TRANSCRIPT=overwrite and review the difference");
    }
    database.drop().await;
}
