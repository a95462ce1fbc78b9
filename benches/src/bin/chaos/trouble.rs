//! Kills, outages, failovers, deploys and their rollbacks.

use crate::{
    ledger::{FROM_NATS, Ledger, lock},
    relays::{Addresses, CONSUMERS, Process},
    servers::Servers,
};
use outbox_benches::proxy::Proxy;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{task::block_in_place, time::sleep};

/// Processes of each kind.
const INSTANCES: usize = 2;

/// The troubles, with how often each occurs in a round.
const ROUND: [(Trouble, usize); 9] = [
    (Trouble::KillRelay, 5),
    (Trouble::KillConsumer, 2),
    (Trouble::CutOff, 2),
    (Trouble::FailOver, 1),
    (Trouble::StopNats, 1),
    (Trouble::StopKafka, 1),
    (Trouble::FailHandler, 2),
    (Trouble::Deploy, 1),
    (Trouble::RollBack, 1),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    KillRelay,
    KillConsumer,
    CutOff,
    FailOver,
    StopNats,
    StopKafka,
    FailHandler,
    Deploy,
    RollBack,
}

/// Everything that runs.
pub(crate) struct World<'a> {
    pub(crate) servers: &'a mut Servers,
    pub(crate) proxy: &'a Proxy,
    pub(crate) addresses: Addresses,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) relays: Vec<Process>,
    pub(crate) consumers: Vec<Process>,
}

async fn wait(seconds: std::ops::Range<u64>) {
    sleep(Duration::from_secs(fastrand::u64(seconds))).await;
}

impl World<'_> {
    async fn start(&mut self, version: u32, worker: usize) {
        let process = Process::start(&self.addresses, version, worker, &self.ledger).await;
        if version == CONSUMERS { &mut self.consumers } else { &mut self.relays }.push(process);
    }

    /// Starts the first version.
    pub(crate) async fn begin(&mut self) {
        for (version, worker) in
            [[(1, 0); INSTANCES], [(1, 1); INSTANCES], [(CONSUMERS, 0); INSTANCES]].concat()
        {
            self.start(version, worker).await;
        }
    }

    /// Replaces the workers one by one, in any order.
    async fn deploy(&mut self, version: u32) {
        fastrand::shuffle(&mut self.relays);
        for _ in 0..self.relays.len() {
            self.start(version, self.relays[0].worker).await;
            wait(1..6).await;
            self.relays.remove(0).stop().await;
        }
    }

    async fn restart(&mut self, killed: Process) {
        let Process { version, worker, .. } = killed;
        killed.kill().await;
        wait(0..5).await;
        self.start(version, worker).await;
    }

    /// Causes one trouble after the other until `ends`. Afterwards all servers and processes work.
    pub(crate) async fn cause_trouble(&mut self, ends: Instant) {
        let (started, mut round, mut counts) = (Instant::now(), Vec::new(), BTreeMap::<_, u32>::new());
        let (has_server, has_standby) = (self.proxy.has_server, self.servers.pair.is_some());
        while Instant::now() < ends {
            let Some(trouble) = round.pop() else {
                round.extend(ROUND.into_iter().flat_map(|(trouble, times)| vec![trouble; times]));
                round.retain(|trouble| {
                    (*trouble != Trouble::CutOff || has_server)
                        && (*trouble != Trouble::FailOver || has_standby)
                });
                fastrand::shuffle(&mut round);
                continue;
            };
            wait(2..15).await;
            let begin = Instant::now();
            self.cause(trouble).await;
            *counts.entry(trouble).or_default() += 1;
            println!("{:>5} s: {trouble:?} for {} s", (begin - started).as_secs(), begin.elapsed().as_secs());
        }
        println!("{counts:?}");
    }

    async fn cause(&mut self, trouble: Trouble) {
        let (begin, version) = (Instant::now(), lock(&self.ledger).version);
        match trouble {
            Trouble::KillRelay | Trouble::KillConsumer => {
                let kind = if trouble == Trouble::KillRelay { &mut self.relays } else { &mut self.consumers };
                let killed = kind.swap_remove(fastrand::usize(..kind.len()));
                self.restart(killed).await;
            }
            Trouble::CutOff => {
                self.proxy.set_up(false);
                wait(1..20).await;
                self.proxy.set_up(true);
            }
            Trouble::FailOver => self.servers.pair.as_mut().expect("a standby").fail_over(self.proxy).await,
            Trouble::StopNats | Trouble::StopKafka => {
                let is_nats = trouble == Trouble::StopNats;
                let broker = if is_nats { &mut self.servers.nats } else { &mut self.servers.kafka };
                block_in_place(|| broker.stop());
                wait(1..45).await;
                block_in_place(|| broker.restart());
                lock(&self.ledger).failed_since(begin, is_nats.then_some(FROM_NATS));
            }
            Trouble::FailHandler => {
                std::fs::write(&self.addresses.failing, fastrand::u32(1..=version).to_string())
                    .expect("a file");
                wait(10..90).await;
                std::fs::remove_file(&self.addresses.failing).expect("a file");
                lock(&self.ledger).failed_since(begin, None);
            }
            Trouble::Deploy => self.deploy(version + 1).await,
            Trouble::RollBack => {
                self.deploy(version + 1).await;
                self.deploy(version).await;
                let gone = Instant::now();
                wait(10..90).await;
                self.deploy(version + 1).await;
                lock(&self.ledger).failed_since(gone, Some(version + 1));
            }
        }
    }

    pub(crate) async fn stop(self) {
        for process in self.relays.into_iter().chain(self.consumers) {
            process.stop().await;
        }
    }
}
