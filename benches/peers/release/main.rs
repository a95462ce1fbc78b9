//! A release of this library, with the usual workload. `benches/build.sh` builds it.
#[allow(dead_code, unused_imports)]
#[path = "../../src/peers/mod.rs"]
mod peers;
#[path = "../../src/usual.rs"]
mod usual;

#[tokio::main]
async fn main() {
    match peers::command(&std::env::args().skip(1).collect::<Vec<_>>()) {
        peers::Command::Usual(work) => usual::run(&std::env::var("DATABASE_URL").expect("a URL"), work, true).await,
        _ => peers::cannot("`benches/release.sh` compares other work"),
    }
}
