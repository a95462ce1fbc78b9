//! Runs seeds of the simulation. `scripts/simulate.sh` starts it once for each core.

#![allow(clippy::print_stdout)]

use outbox_simulation::{Detail, Scenario, run, shrink};
use std::{
    ops::Range,
    process::ExitCode,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    time::{Duration, Instant},
};

const USAGE: &str = "usage: simulate COUNT FIRST [MODE]
Without a mode, it stops at the first seed that fails, and prints its shrunk history.
  all    prints one line for each seed that fails
  twice  runs each seed twice, and compares the histories
  show   prints the whole history of each seed";

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let number = |place: usize| arguments.get(place).and_then(|text| text.parse::<u64>().ok());
    let seeds = number(0).zip(number(1)).and_then(|(count, first)| Some(first..first.checked_add(count)?));
    let passed = match (seeds, arguments.get(2).map(String::as_str)) {
        (Some(seeds), None) => each(seeds, passes_or_shrinks, true),
        (Some(seeds), Some("all")) => each(seeds, passes, false),
        (Some(seeds), Some("twice")) => each(seeds, repeats, true),
        (Some(seeds), Some("show")) => each(seeds, shows, false),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn each(seeds: Range<u64>, passes: fn(u64) -> bool, stops_early: bool) -> bool {
    let (began, mut count, mut failed) = (Instant::now(), 0_u32, 0);
    let watchdog = watchdog();
    for seed in seeds.clone() {
        watchdog.send(seed).expect("the watchdog runs until this function returns");
        count += 1;
        failed += u32::from(!passes(seed));
        if failed > 0 && stops_early {
            return false;
        }
    }
    println!("seeds {seeds:?}: {failed} failed, {:.1?} for each", began.elapsed() / count.max(1));
    failed == 0
}

/// Receives each seed that begins, and ends the process if one doesn't end. A loop that never waits stops virtual time.
fn watchdog() -> Sender<u64> {
    let (sender, seeds) = mpsc::channel();
    std::thread::spawn(move || {
        let mut current = 0;
        loop {
            match seeds.recv_timeout(Duration::from_mins(2)) {
                Ok(seed) => current = seed,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        println!("seed {current} doesn't end: some code loops without waiting");
        std::process::exit(1);
    });
    sender
}

fn passes(seed: u64) -> bool {
    let violation = run(&Scenario::of(seed), Detail::Checked).violation;
    violation.inspect(|violation| println!("seed {seed}: {violation}")).is_none()
}

fn passes_or_shrinks(seed: u64) -> bool {
    let Some(scenario) = shrink(seed) else { return true };
    println!("seed {seed} fails. Shrunk:\n{scenario}\n{}", run(&scenario, Detail::Full));
    println!("Repeat it with `scripts/simulate.sh 1 {seed}`.");
    false
}

fn repeats(seed: u64) -> bool {
    let [first, second] = [(); 2].map(|()| run(&Scenario::of(seed), Detail::Full).to_string());
    let difference = first.lines().zip(second.lines()).find(|(first, second)| first != second);
    if let Some((first, second)) = difference {
        println!("seed {seed} doesn't repeat:\n{first}\n{second}");
    }
    first == second
}

fn shows(seed: u64) -> bool {
    let scenario = Scenario::of(seed);
    let report = run(&scenario, Detail::Full);
    println!("seed {seed}, {:?} of virtual time:\n{scenario}\n{report}", report.took);
    report.violation.is_none()
}
