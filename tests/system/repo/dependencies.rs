//! An existing SeaORM project can add the published crates.

use serde_json::Value;
use std::process::Command;

fn packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .output();
    let metadata: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

/// What the published crates need from other projects: the name of the crate, and the dependency as cargo reads it.
fn dependencies() -> Vec<(String, Value)> {
    let mut all = Vec::new();
    for package in packages().iter().filter(|package| package["publish"].is_null()) {
        let needed = package["dependencies"].as_array().unwrap().iter();
        let needed = needed.filter(|dependency| dependency["kind"] != "dev" && dependency["path"].is_null());
        all.extend(needed.map(|dependency| (text(&package["name"]).to_owned(), dependency.clone())));
    }
    assert!(all.len() > 40, "{all:?}");
    all
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Cargo allows one version of each compatible range, so such a bound conflicts with a project that has a newer one.
#[test]
fn no_dependency_excludes_newer_compatible_versions() {
    for (package, dependency) in dependencies() {
        let (name, requirement) = (text(&dependency["name"]), text(&dependency["req"]));
        // Minor releases of SeaORM aren't compatible.
        let operator = if name.starts_with("sea-orm") { '~' } else { '^' };
        assert!(
            requirement.starts_with(operator) && !requirement.contains(','),
            "{package}: {name} {requirement}"
        );
    }
}

/// Features apply to the whole project. These choose its runtime or TLS, or change its JSON, logs or SQL.
#[test]
fn no_library_enables_a_feature_that_is_the_choice_of_the_application() {
    let choices = [
        "runtime-",
        "tls",
        "sqlx-",
        "preserve_order",
        "arbitrary_precision",
        "max_level",
        "mariadb-use-",
        "postgres-use-",
        "debug-print",
        "mock",
    ];
    for (package, dependency) in dependencies().into_iter().filter(|(package, _)| package != "outbox-cli") {
        // The crates of brokers ask for it. The features of rustls change no client that chooses its own provider.
        if package == "outbox-seaorm-core" && dependency["name"] == "rustls" && dependency["optional"] == true
        {
            continue;
        }
        for feature in dependency["features"].as_array().unwrap().iter().map(text) {
            assert!(
                !choices.iter().any(|choice| feature.contains(choice)),
                "{package}: {} {feature}",
                dependency["name"]
            );
        }
    }
}

/// SeaORM also accepts sqlx 0.9.0. `scripts/checks.sh oldest` checks that cargo refuses it.
#[test]
fn each_driver_requires_our_version_of_sqlx() {
    let library = packages().into_iter().find(|package| package["name"] == "outbox-seaorm").unwrap();
    for driver in ["mysql", "postgres", "sqlite"] {
        let enabled = library["features"][driver].as_array().unwrap();
        assert!(enabled.contains(&"dep:sqlx".into()), "{driver}: {enabled:?}");
    }
}
