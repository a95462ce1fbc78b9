//! Writes the lock file of the sample events: `lock_file PATH`. Only `scripts/release.sh add` builds it, with a release.

mod locked_events;

fn main() {
    let path = std::env::args_os().nth(1).expect("usage: lock_file PATH");
    outbox_contracts::ContractCheck::new(std::path::Path::new(&path)).update(true).run().unwrap();
}
