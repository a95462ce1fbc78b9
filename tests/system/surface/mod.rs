//! `surface.txt` lists the flags, JSON keys, metrics and routes of the current build, so that a review sees each change of them.

mod probe;

use probe::Surface;
use std::fs;

const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/surface/surface.txt");

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_list_has_exactly_the_flags_json_keys_metrics_and_routes_of_this_build() {
    let surface = probe::surface().await;
    assert_covers_everything(&surface);
    if std::env::var("OUTBOX_SURFACE").is_ok_and(|action| action == "overwrite") {
        fs::write(LIST, surface.iter().flat_map(|line| [line, "\n"]).collect::<String>()).unwrap();
    }
    let listed: Surface = fs::read_to_string(LIST).unwrap().lines().map(str::to_owned).collect();
    let gone: Vec<_> = listed.difference(&surface).collect();
    let new: Vec<_> = surface.difference(&listed).collect();
    assert!(
        gone.is_empty() && new.is_empty(),
        "gone: {gone:#?}\nnew: {new:#?}\nIf that is intended, run this test with OUTBOX_SURFACE=overwrite, and give each line that is gone an upgrade step in the changelog."
    );
}

/// Otherwise the list would have gaps.
fn assert_covers_everything(surface: &Surface) {
    let commands = surface.iter().filter_map(|line| line.strip_prefix("outbox "));
    let commands = commands.filter(|name| !name.contains(' ') && !name.starts_with('-') && *name != "web");
    let metrics = outbox_core::otel::METRICS.iter().map(|metric| format!("metric {} ", metric.name));
    for start in commands.map(|name| format!("json {name} ")).chain(metrics) {
        assert!(
            surface.iter().any(|line| line.starts_with(&start)),
            "add {start:?} to tests/system/surface/probe"
        );
    }
}
