//! Scripts, dashboards, lock files and projects that worked with a release still work. Programs: `tests/releases`.

mod dependencies;
mod lock;
mod old_names;
mod probe;
mod surface;

use std::path::{Path, PathBuf};

/// The directories of all releases, oldest first. Each has only what is new in its release.
fn releases() -> impl Iterator<Item = PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../releases");
    include_str!("../../releases/list").lines().map(move |commit| directory.join(commit))
}
