use super::{probe::events::check, releases};
use outbox_contracts::ContractError;
use std::{fs, path::Path};

#[test]
fn the_lock_file_of_each_release_passes_without_an_update() {
    for release in releases() {
        let report = check(&release.join("events.lock.json")).update(false).run();
        assert_eq!(report.unwrap_or_else(|errors| panic!("{}: {errors}", release.display())).events, 3);
    }
}

#[test]
fn the_lock_file_of_each_release_still_reveals_breaking_changes() {
    let copy =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("released-{}.lock.json", std::process::id()));
    for release in releases() {
        let text = fs::read_to_string(release.join("events.lock.json")).unwrap();
        // Types can't change while a test runs, so the recorded names do.
        for (name, rule) in [
            ("currency", "required-field-added"),
            ("children", "field-removed"),
            ("Unknown", "variant-removed"),
        ] {
            fs::write(&copy, text.replace(name, "former")).unwrap();
            let errors = check(&copy).update(true).run().unwrap_err();
            let mut differences = errors.errors().iter().flat_map(ContractError::differences);
            assert!(differences.any(|found| found.rule == rule), "{}: {errors}", release.display());
        }
    }
    fs::remove_file(copy).unwrap();
}
