//! The time for each event, and the memory, with ten times the backlog, keys, handlers or tenants.

use crate::{Size, medians};
use outbox_benches::{Backlog, OrderPlaced, analyze, connect, drain_to, fill, usage::peak_memory};
use outbox_core::{
    DecodeError, Envelope, HandlerError, MessageContext, MessageId, OrderingPolicy, OutboxEvent, Router,
    RouterBuilder,
};
use outbox_seaorm::Outbox;
use schemars::JsonSchema;
use sea_orm::{DatabaseConnection, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::{process::Command, sync::Arc};

/// The first argument with which this program is the measured relay.
pub(crate) const RELAY: &str = "relay";

const NAMES: [&str; 4] = ["backlog", "keys", "handlers", "tenants"];

type Count = Arc<dyn Fn() + Send + Sync>;

/// One of a hundred kinds of events, each with its own handler.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Kind<const N: usize> {
    order_id: usize,
}

static KINDS: [[u8; 13]; 100] = {
    let (mut names, mut n) = ([*b"bench.kind-00"; 100], 0_u8);
    while n < 100 {
        names[n as usize][11] += n / 10;
        names[n as usize][12] += n % 10;
        n += 1;
    }
    names
};

const fn kind(n: usize) -> &'static str {
    let Ok(name) = str::from_utf8(&KINDS[n]) else { panic!("the names are ASCII") };
    name
}

impl<const N: usize> OutboxEvent for Kind<N> {
    const EVENT_TYPE: &'static str = kind(N);
    const EVENT_VERSION: u16 = 1;
    const ORDERING: OrderingPolicy = OrderingPolicy::None;

    fn decode(_: u16, payload: &str) -> Result<Self, DecodeError> {
        Ok(serde_json::from_str(payload).expect("an event"))
    }
}

fn add<const N: usize>(router: RouterBuilder, count: Count) -> RouterBuilder {
    router.on(kind(N), move |_: Kind<N>| {
        count();
        std::future::ready(Ok::<(), HandlerError>(()))
    })
}

/// Functions that add the handlers of ten kinds for each number.
macro_rules! handlers {
    ($($tens:literal)*) => { [$(handlers!($tens: 0 1 2 3 4 5 6 7 8 9)),*] };
    ($tens:literal: $($ones:literal)*) => {
        [$(add::<{ $tens * 10 + $ones }> as fn(RouterBuilder, Count) -> RouterBuilder),*]
    };
}

/// Compares in processes of their own, so that each has its own peak of memory.
pub(crate) async fn run(url: &str, size: Size) {
    let (db, events) = (connect(url).await, size.of(20_000));
    let usual = [events, 1_000, 10, 100];
    let mut sizes = [usual; 5];
    (0..4).for_each(|n| sizes[n + 1][n] *= 10);
    let mut results = sizes.map(|_| Vec::new());
    for _ in 0..size.rounds {
        for (size, results) in sizes.iter().zip(&mut results) {
            store(&db, *size).await;
            let mut relay = Command::new(std::env::current_exe().expect("a program"));
            let output = relay.args([RELAY, url]).args([events, size[2], size[3]].map(|n| n.to_string()));
            let output = String::from_utf8(output.output().expect("a process").stdout).expect("text");
            let (rate, memory) = output.trim().split_once(' ').expect("a rate and megabytes");
            results.push([rate, memory].map(|figure| figure.parse().expect("a number")));
        }
    }
    let medians = results.map(|rounds| medians(&rounds));
    println!("| ten times the | events/s | time for each event | MB |\n| --- | ---: | ---: | ---: |");
    for (name, [rate, memory]) in ["-"].iter().chain(&NAMES).zip(&medians) {
        println!("| {name} | {rate:.0} | {:.2} | {memory} |", medians[0][0] / rate);
    }
}

async fn store(db: &DatabaseConnection, [backlog, keys, handlers, _]: [usize; 4]) {
    fill(db, Backlog::Unordered, 0).await;
    for first in (0..backlog).step_by(1_000) {
        let envelope = |n: usize| {
            let payload = serde_json::to_string(&OrderPlaced::numbered(n as u64)).expect("an event");
            let event_type = kind(fastrand::usize(..handlers)).into();
            Envelope::stored(MessageId::new(), event_type, 1, payload)
                .with_ordering_key(&(n % keys).to_string())
        };
        let envelopes: Vec<_> = (first..backlog.min(first + 1_000)).map(envelope).collect();
        let tx = db.begin().await.expect("a transaction");
        Outbox::default().append_envelopes(&tx, &envelopes).await.expect("rows");
        tx.commit().await.expect("a commit");
    }
    analyze(db).await;
}

/// Drains events, and prints the rate and the memory. Each key belongs to a tenant.
pub(crate) async fn relay(arguments: &[String]) {
    let [events, handlers, tenants]: [usize; 3] = [1, 2, 3].map(|n| arguments[n].parse().expect("a number"));
    let tenant = move |cx: &MessageContext| {
        let key: usize = cx.ordering_key()?.trim_start_matches('=').parse().expect("a number");
        Some((key % tenants).to_string())
    };
    let db = connect(&arguments[0]).await;
    let rate = drain_to(&db, 1, events, |count| {
        let (count, mut router) = (Count::from(count), Router::builder());
        for (n, add) in handlers!(0 1 2 3 4 5 6 7 8 9).as_flattened()[..handlers].iter().enumerate() {
            router = add(router, count.clone()).circuit_by(kind(n), tenant);
        }
        router.build().expect("a router")
    });
    println!("{} {}", rate.await, peak_memory());
}
