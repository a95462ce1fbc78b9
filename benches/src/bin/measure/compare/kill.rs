//! Kills one of two processes in the middle of a batch.

use super::{
    server::{Measured, Program, Server, number},
    subject::Subject,
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc::{self, Receiver},
    time::{sleep, timeout},
};

/// Time limit for the survivor; events that are missing then are lost.
const PATIENCE: Duration = Duration::from_mins(3);
/// A process that prints nothing for this long has finished.
const SILENCE: Duration = Duration::from_secs(1);

/// Kills the process that handled the last event once a third of the events is handled. Then waits until all events are
/// handled and, if the subject stores a state for each row, until all rows are finished.
pub(crate) async fn run(server: &Server, subject: &Subject) -> Result<Measured, String> {
    let fresh = server.fresh().await?;
    let mut fill = Program::start(subject, &["fill".to_owned(), subject.events.to_string()], &fresh.url)?;
    fill.child.wait().await.map_err(|error| error.to_string())?;
    let mut workers = Vec::new();
    for _ in 0..2 {
        let mut worker = Program::start(subject, &subject.arguments, &fresh.url)?;
        worker.until_ready().await?;
        workers.push(worker);
    }
    for worker in &mut workers {
        worker.go().await?;
    }
    let (mut children, mut receiver) = listen(workers);
    let mut seen = BTreeMap::new();
    let speaker = hear(&mut receiver, &mut seen, subject.events / 3).await;
    let victim = speaker.ok_or("nothing was handled")?;
    children[victim].start_kill().map_err(|error| error.to_string())?;
    let killed = Instant::now();
    hear(&mut receiver, &mut seen, subject.events).await;
    while let Some(sql) = subject.unsettled {
        if number(&fresh.db, sql).await < 1.0 || killed.elapsed() > PATIENCE {
            break;
        }
        sleep(Duration::from_millis(20)).await;
    }
    let seconds = killed.elapsed();
    while let Ok(Some((_, event))) = timeout(SILENCE, receiver.recv()).await {
        *seen.entry(event).or_insert(0) += 1;
    }
    for child in &mut children {
        child.kill().await.map_err(|error| error.to_string())?;
    }
    let lost = subject.events - seen.len();
    assert!(!subject.is_own() || lost == 0, "{lost} events were not handled {PATIENCE:?} after the kill");
    #[allow(clippy::cast_precision_loss)] // A benchmark's count.
    let count = |count: usize| count as f64;
    let mut measured = Measured::new();
    measured.insert("settled".to_owned(), seconds.as_secs_f64());
    measured.insert("twice".to_owned(), count(seen.values().filter(|times| **times > 1).count()));
    measured.insert("lost".to_owned(), count(lost));
    Ok(measured)
}

type Heard = Receiver<(usize, u64)>;

fn listen(workers: Vec<Program>) -> (Vec<tokio::process::Child>, Heard) {
    let (sender, receiver) = mpsc::channel(1_000);
    let mut children = Vec::new();
    for (n, Program { child, mut lines }) in workers.into_iter().enumerate() {
        let sender = sender.clone();
        children.push(child);
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let event = line.strip_prefix("event ").and_then(|text| text.parse().ok());
                if let Some(event) = event {
                    let _ = sender.send((n, event)).await;
                }
            }
        });
    }
    (children, receiver)
}

/// Waits until a number of different events were printed. Returns the process that printed the last one.
async fn hear(receiver: &mut Heard, seen: &mut BTreeMap<u64, u32>, enough: usize) -> Option<usize> {
    let (started, mut last) = (Instant::now(), None);
    while seen.len() < enough {
        let rest = PATIENCE.saturating_sub(started.elapsed());
        let Ok(Some((worker, event))) = timeout(rest, receiver.recv()).await else { break };
        *seen.entry(event).or_insert(0) += 1;
        last = Some(worker);
    }
    last
}
