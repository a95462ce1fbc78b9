//! The lock files that releases wrote for the events of `locked_events.rs` still pass, and still guard them.

use outbox_contracts::{ContractCheck, ContractError};
use outbox_core::registered_events;
use std::{
    fs,
    path::{Path, PathBuf},
};

fn check(lock: &Path) -> ContractCheck {
    let events = registered_events().into_iter().filter(|event| event.module.ends_with("::locked_events"));
    ContractCheck::new(lock).with_events(events)
}

/// A release has a lock file only if it differs from the earlier ones.
fn lock_files() -> Vec<PathBuf> {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../upgrades/releases")).unwrap();
    let files = files.map(|release| release.unwrap().path().join("events.lock.json"));
    let files: Vec<_> = files.filter(|file| file.exists()).collect();
    assert!(!files.is_empty(), "no release has a lock file");
    files
}

#[test]
fn the_lock_file_of_each_release_passes_without_an_update() {
    for file in lock_files() {
        let report = check(&file).update(false).run();
        assert_eq!(report.unwrap_or_else(|errors| panic!("{}: {errors}", file.display())).events, 3);
    }
}

#[test]
fn the_lock_file_of_each_release_still_reveals_breaking_changes() {
    let copy =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("released-{}.lock.json", std::process::id()));
    for file in lock_files() {
        let text = fs::read_to_string(&file).unwrap();
        // Types can't change while a test runs, so the recorded names do.
        for (name, rule) in [
            ("currency", "required-field-added"),
            ("children", "field-removed"),
            ("Unknown", "variant-removed"),
        ] {
            fs::write(&copy, text.replace(name, "former")).unwrap();
            let errors = check(&copy).update(true).run().unwrap_err();
            let mut differences = errors.errors().iter().flat_map(ContractError::differences);
            assert!(differences.any(|found| found.rule == rule), "{}: {errors}", file.display());
        }
    }
    fs::remove_file(copy).unwrap();
}
