//! What this process uses, from `/proc`.

use std::{fs, path::Path, time::Duration};

/// CPU seconds of this process.
pub fn cpu() -> f64 {
    let tasks = fs::read_dir("/proc/self/task").expect("/proc");
    tasks.map(|task| cpu_of(&task.expect("a thread").path())).sum()
}

/// CPU seconds of a process or thread by its directory, as the scheduler counts them.
fn cpu_of(directory: &Path) -> f64 {
    let text = fs::read_to_string(directory.join("schedstat")).unwrap_or_default();
    let nanoseconds: u64 = text.split(' ').next().and_then(|text| text.parse().ok()).unwrap_or(0);
    Duration::from_nanos(nanoseconds).as_secs_f64()
}

/// Memory of this process in MB.
pub fn memory() -> u64 {
    status_megabytes("VmRSS:")
}

/// The most memory that this process has had, in MB.
pub fn peak_memory() -> u64 {
    status_megabytes("VmHWM:")
}

fn status_megabytes(name: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("/proc");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") / 1_024
}
