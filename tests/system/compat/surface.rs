use super::{
    probe::{self, Surface},
    releases,
};
use std::fs;

async fn is_kept(line: &str, surface: &Surface) -> bool {
    match line.split_once(' ') {
        _ if surface.contains(line) => true,
        // A deprecated flag isn't in the help, but the parser accepts it.
        Some(("outbox", arguments)) => probe::cli::run(arguments.split(' ').chain(["--help"])).await.0 == 0,
        // The value was `null`, so any type fits.
        Some(("json", _)) => surface.iter().any(|kept| kept.starts_with(&format!("{line} "))),
        _ => false,
    }
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_flags_json_keys_metrics_and_routes_of_each_release_still_exist() {
    let surface = probe::surface().await;
    let mut gone = Vec::new();
    for release in releases() {
        let released = fs::read_to_string(release.join("surface.txt")).unwrap();
        // What a later release has given another meaning.
        let conflicts = fs::read_to_string(release.join("conflicts.txt")).unwrap_or_default();
        for line in released.lines().filter(|line| !conflicts.lines().any(|conflict| conflict == *line)) {
            if !is_kept(line, &surface).await {
                gone.push(format!("{}: {line}", release.file_name().unwrap().display()));
            }
        }
    }
    assert!(gone.is_empty(), "released, and missing in this build:\n  {}", gone.join("\n  "));
    assert_covers_everything(&surface);
}

/// Otherwise the list of the next release would have gaps.
fn assert_covers_everything(surface: &Surface) {
    let commands = surface.iter().filter_map(|line| line.strip_prefix("outbox "));
    let commands = commands.filter(|name| !name.contains(' ') && !name.starts_with('-') && *name != "web");
    let metrics = outbox_core::otel::METRICS.iter().map(|metric| format!("metric {} ", metric.name));
    for start in commands.map(|name| format!("json {name} ")).chain(metrics) {
        assert!(
            surface.iter().any(|line| line.starts_with(&start)),
            "add {start:?} to tests/system/compat/probe"
        );
    }
}
