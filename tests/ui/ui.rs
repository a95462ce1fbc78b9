//! What does not compile, and what the compiler then says: `<macro>/<rule-broken>.rs` beside its `.stderr`.
//! What must compile is in `pass`, and `Cargo.toml` lists it. The two crates in `pass/facade` need other
//! dependencies, so a test here compiles them.
//!
//! The messages belong to the compiler of `rust-toolchain.toml`. `OUTBOX_MESSAGES=overwrite` renews them; read them like
//! code: each shows the user's own word, says what to do, and says it once. Another compiler has other words, so it only has to
//! report an error on the same line first.
//!
//! The cases use the libraries that cargo has built for the other tests. trybuild would compile SeaORM once more.

use outbox_ui_tests::{CASES, portable};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Output},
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

/// The application doesn't get our crates, so any other generated path to them is an error.
#[test]
fn all_macros_work_through_a_facade() {
    let libraries = libraries();
    let facade =
        compile(Path::new("pass/facade/platform.rs"), &libraries, &["--edition=2024", "--crate-type=lib"]);
    assert!(facade.status.success(), "{}", String::from_utf8_lossy(&facade.stderr));

    // The compiler must still find them as dependencies of the facade.
    let indirect = |pair: &[String]| match pair[1].split_once('=') {
        Some((name, file)) if name.starts_with("outbox_") => {
            vec!["-L".to_owned(), format!("dependency={}", Path::new(file).parent().unwrap().display())]
        }
        _ => pair.to_vec(),
    };
    let mut libraries: Vec<_> = libraries.chunks(2).flat_map(indirect).collect();
    libraries.push(format!("--extern=platform={}/libplatform.rmeta", env!("CARGO_TARGET_TMPDIR")));
    for feature in [r#"--cfg=feature="audit""#, r#"--cfg=feature="other""#] {
        let application =
            compile(Path::new("pass/facade/application.rs"), &libraries, &["--edition=2021", feature]);
        assert!(application.status.success(), "{}", String::from_utf8_lossy(&application.stderr));
    }
}

fn check(folder: &str) {
    let (libraries, mut changed) = (libraries(), Vec::new());
    let compared: fn(&str) -> &str = if is_pinned_compiler() { |message| message } else { first_line_number };
    for case in cases(folder) {
        let message = portable(&errors(&case, &libraries));
        let file = Path::new(HERE).join(&case).with_extension("stderr");
        if env::var_os("OUTBOX_MESSAGES").is_some_and(|what| what == "overwrite") {
            fs::write(&file, &message).unwrap();
        }
        if compared(&fs::read_to_string(&file).unwrap_or_default()) != compared(&message) {
            eprintln!("{} now says:\n\n{message}", case.display());
            changed.push(case);
        }
    }
    assert!(changed.is_empty(), "other messages for {changed:?}; `OUTBOX_MESSAGES=overwrite` accepts them");
}

fn rustc() -> Command {
    let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    // The compiler shows code of the workspace's libraries only from there.
    rustc.current_dir(Path::new(HERE).join("../.."));
    rustc
}

/// Only rustup follows `rust-toolchain.toml`.
fn is_pinned_compiler() -> bool {
    let version = String::from_utf8(rustc().arg("--version").output().unwrap().stdout).unwrap();
    include_str!("../../rust-toolchain.toml").contains(&format!("\"{}\"", version.split(' ').nth(1).unwrap()))
}

/// The line of the first diagnostic, or nothing if it names no place.
fn first_line_number(message: &str) -> &str {
    message.split_once("--> ").and_then(|(_, place)| place.split(':').nth(1)).unwrap_or_default()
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
    // `scripts/test.sh` names its packages. With others, the dependencies would have other features, and be built again.
    let packages = env::var("OUTBOX_TEST_PACKAGES").unwrap_or_default();
    cargo.args(["test", "--doc", "--quiet", "--locked"]).args(packages.split_whitespace());
    cargo.current_dir(Path::new(HERE).join("../.."));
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
    let output = compile(case, libraries, &["--edition=2024", "-Adead_code"]);
    assert!(!output.status.success(), "{} compiles", case.display());
    String::from_utf8(output.stderr).unwrap()
}

fn compile(case: &Path, libraries: &[String], arguments: &[&str]) -> Output {
    rustc()
        .args(["--emit=metadata", "--out-dir", env!("CARGO_TARGET_TMPDIR")])
        .args(["--diagnostic-width=140", "--color=never"])
        .args(arguments)
        .args(libraries)
        .arg(Path::new(CASES).join(case))
        .output()
        .unwrap()
}
