//! Writes the surface and the lock file of a release into a directory. `scripts/releases/programs.sh` builds and runs it.

#[path = "mod.rs"]
mod probe;

#[tokio::main]
async fn main() {
    let directory = std::path::PathBuf::from(std::env::args_os().nth(1).expect("a directory"));
    let lines: String = probe::surface().await.into_iter().map(|line| line + "\n").collect();
    std::fs::write(directory.join("surface.txt"), lines).unwrap();
    probe::events::check(&directory.join("events.lock.json")).update(true).run().unwrap();
}
