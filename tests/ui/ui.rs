//! What does not compile, and what the compiler then says: `<macro>/<rule-broken>.rs` beside its `.stderr`.
//! What must compile is in `pass`, and `Cargo.toml` lists it.
//!
//! The messages belong to the compiler of `rust-toolchain.toml`. `OUTBOX_MESSAGES=overwrite` renews them; read them like
//! code: each shows the user's own word, says what to do, and says it once.
//!
//! The cases use the libraries that cargo has built for the other tests. trybuild would compile SeaORM once more.

use outbox_ui_tests::{CASES, portable};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

const HERE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn events_with_mistakes_do_not_compile() {
    check("event");
}

#[test]
fn handlers_with_mistakes_do_not_compile() {
    check("handler");
}

#[test]
fn aggregates_with_mistakes_do_not_compile() {
    check("aggregate");
}

#[test]
fn saves_that_would_lose_events_do_not_compile() {
    check("save");
}

fn check(folder: &str) {
    let (libraries, mut changed) = (libraries(), Vec::new());
    for case in cases(folder) {
        let message = portable(&errors(&case, &libraries));
        let file = Path::new(HERE).join(&case).with_extension("stderr");
        if env::var_os("OUTBOX_MESSAGES").is_some_and(|what| what == "overwrite") {
            fs::write(&file, &message).unwrap();
        }
        if fs::read_to_string(&file).unwrap_or_default() != message {
            eprintln!("{} now says:\n\n{message}", case.display());
            changed.push(case);
        }
    }
    assert!(changed.is_empty(), "other messages for {changed:?}; `OUTBOX_MESSAGES=overwrite` accepts them");
}

fn cases(folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(HERE).join(folder)).unwrap();
    let files = entries.map(|entry| Path::new(folder).join(entry.unwrap().file_name()));
    let cases: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "rs")).collect();
    assert!(!cases.is_empty(), "{folder} has no cases");
    cases
}

/// The arguments that give the compiler the dependencies of this package.
fn libraries() -> Vec<String> {
    let mut cargo = Command::new(env!("CARGO"));
    // The packages of `scripts/test.sh`. With others, the dependencies would have other features, and be built again.
    cargo.args(["test", "--doc", "--quiet", "--locked", "--workspace", "--exclude", "outbox-benches"]);
    // So would those whose build scripts watch the variables that describe this package.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            cargo.env_remove(name);
        }
    }
    let output = cargo.env("RUSTDOC", Path::new(HERE).join("libraries.sh")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let arguments: Vec<_> = str::from_utf8(&output.stdout).unwrap().lines().map(str::to_owned).collect();
    arguments.windows(2).filter(|pair| pair[0] == "--extern" || pair[0] == "-L").flatten().cloned().collect()
}

/// What the compiler prints for a case.
fn errors(case: &Path, libraries: &[String]) -> String {
    let output = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
        // The compiler shows code of the workspace's libraries only from there.
        .current_dir(Path::new(HERE).join("../.."))
        .args(["--edition=2024", "--emit=metadata", "--out-dir", env!("CARGO_TARGET_TMPDIR")])
        .args(["--diagnostic-width=140", "--color=never", "-Adead_code"])
        .args(libraries)
        .arg(Path::new(CASES).join(case))
        .output()
        .unwrap();
    assert!(!output.status.success(), "{} compiles", case.display());
    String::from_utf8(output.stderr).unwrap()
}
