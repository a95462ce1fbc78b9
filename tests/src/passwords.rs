//! URLs with passwords that no crate may show.

/// Each part of a password is one of these. A parser takes some for a host or a port, so they lead to a closed port of this machine.
const PARTS: [&str; 3] = ["hunter", "127.9.8.7", "7654"];

/// URLs whose passwords aren't percent-encoded, or whose rest is wrong.
pub fn urls(scheme: &str) -> Vec<String> {
    let signs =
        ["#", "#x<", "/", "?", "?a=", " ", "'", "\"", ">", "%", "%zz", ",", "://", "[", "\\", ";", "ü", "\n"];
    let shapes = signs.iter().flat_map(|sign| {
        [
            format!("hunter{sign}hunter"),
            format!("7654{sign}hunter"),
            format!("hunter@127.9.8.7:1{sign}hunter"),
        ]
    });
    let mut urls: Vec<_> =
        shapes.map(|password| format!("{scheme}://127.0.0.2:{password}@127.0.0.1:1/db")).collect();
    let rests = [
        "://ann:hunter",
        "://ann:hunter/db",
        "://ann:hunter]/db",
        "://ann:{hunter}/db",
        "://127.0.0.1:1/db,password=hunter",
        "://ann:12 hunter x@127.0.0.1:1/db",
        "://ann:hunter==@127.0.0.1:1/db?sslmode=require",
        "://ann:hunter@[127.0.0.1",
        "://ann:hunter@127.0.0.1:port",
        ":/ann:hunter@127.0.0.1:1",
        "://127.0.0.1:1/db?PassWord=hunter",
        "://127.0.0.1:1/db?password=hunter@hunter&sslpassword=hunter",
        "://127.0.0.1:1/db;password=hunter",
    ];
    urls.extend(rests.map(|rest| format!("{scheme}{rest}")));
    urls
}

/// Asserts that a text has no part of a password of [`urls`].
#[track_caller]
pub fn assert_hidden(text: &str) {
    assert!(!PARTS.iter().any(|part| text.contains(part)), "{text}");
}
