//! The part `operate` on MongoDB.

#[path = "../operate/mod.rs"]
mod jobs;

use crate::{Result, servers::Servers};
use jobs::{
    WeekStore,
    clients::Program,
    week::{BLOCKED_AFTER, ERROR, KINDS, PAYLOAD, RowState, SECONDS, TENANTS},
};
use outbox_mongodb::{
    MongoStore, OutboxOperator,
    mongodb::{
        Client,
        bson::{
            Binary, DateTime, Document, RawDocumentBuf, doc, raw::CStr, rawbson, rawdoc, spec::BinarySubtype,
        },
        event::{EventHandler, command::CommandEvent},
        options::ClientOptions,
    },
};
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

struct MongoWeek {
    store: MongoStore,
    busy: Arc<Mutex<Duration>>,
}

pub(crate) async fn run(command: &str, rounds: u32, rows: u32) -> Result {
    let servers = Servers::start(1, false).await?;
    let url = servers.url.replacen("/?", "/bench?", 1);
    let (mut options, busy) = (ClientOptions::parse(&url).await?, Arc::<Mutex<Duration>>::default());
    let sum = busy.clone();
    options.command_event_handler = Some(EventHandler::callback(move |event| match event {
        // A change stream waits in `getMore`.
        CommandEvent::Succeeded(done) if done.command_name != "getMore" => {
            *sum.lock().expect("no panic") += done.duration;
        }
        _ => {}
    }));
    let store = MongoStore::new(Client::with_options(options)?.database("bench"));
    let program = Program { words: vec![command.to_owned()], url };
    jobs::run(&MongoWeek { store, busy }, &program, rounds as usize, rows).await;
    Ok(())
}

fn row(n: u32, rows: u32, now: DateTime) -> RawDocumentBuf {
    let place = if n < rows / 4 * 3 || n == rows { 99 } else { n % 100 };
    let (_, noun, event, state) = KINDS.into_iter().find(|kind| kind.0.contains(&place)).expect("a kind");
    let aggregate = match state {
        RowState::Dispatched => n / 4,
        RowState::Blocked => n - BLOCKED_AFTER,
        _ => n,
    };
    let key = format!("{noun}/{aggregate}");
    let age = i64::from(rows - n) * i64::from(SECONDS) * 1_000 / i64::from(rows);
    let [stored, tomorrow] = [-age, 86_400_000].map(|ms| DateTime::from_millis(now.timestamp_millis() + ms));
    let available = if state.is_postponed() { tomorrow } else { stored };
    let mut row = rawdoc! {
        "_id": i64::from(n), "message_id": Binary { subtype: BinarySubtype::Uuid, bytes: u128::from(n).to_be_bytes().into() },
        "replay": 0_i64, "event_type": event, "event_version": 1, "aggregate_type": noun, "aggregate_id": aggregate.to_string(),
        "ordering_key": &*key, "headers": [{ "name": "tenant", "value": format!("t{}", aggregate % TENANTS) }],
        "payload": PAYLOAD, "bytes": i64::try_from(PAYLOAD.len()).expect("a short text"),
        "occurred_at_us": stored.timestamp_millis() * 1_000, "created_at": stored, "available_at": available,
        "turn_at": if state == RowState::Blocked { tomorrow } else { available },
        "status": state.status(), "attempts": i64::from(state.has_failed()), "claims": 0_i64, "crashes": 0_i64,
    };
    let is_live = state.status() == "pending";
    for (is_set, name, value) in [
        (!is_live, "finished_at", rawbson!(stored)),
        (is_live, "queue", rawbson!(format!("o1:{event}"))),
        (is_live, "live_key", rawbson!(key)),
        (state.has_failed(), "error", rawbson!({ "class": "timeout", "text": ERROR })),
        (state.has_failed(), "failing_since", rawbson!(stored)),
        (state == RowState::Dead, "unresolved", rawbson!(true)),
        (state == RowState::Blocked, "behind", rawbson!(true)),
    ] {
        if is_set {
            row.append(<&CStr>::try_from(name).expect("a name"), value);
        }
    }
    row
}

impl MongoWeek {
    async fn try_fill(&self, rows: u32) -> Result {
        let db = self.store.database();
        db.drop().await?;
        self.store.migrate().await?;
        let (outbox, now) = (db.collection::<RawDocumentBuf>("outbox"), DateTime::now());
        for first in (1..=rows).step_by(10_000) {
            outbox.insert_many((first..=rows).take(10_000).map(|n| row(n, rows, now))).await?;
        }
        let counter = doc! { "$set": { "last_event": i64::from(rows) } };
        db.collection::<Document>("outbox_control").update_one(doc! { "_id": "format" }, counter).await?;
        let history = doc! {
            "_id": { "$toString": "$_id" }, "row": "$_id", "class": "$error.class", "error": "$error.text", "relay": "week",
            "attempt": "$attempts", "times": "$attempts", "first_failed_at": "$failing_since", "failed_at": "$failing_since",
        };
        let failed = doc! { "$match": { "error": { "$exists": true } } };
        outbox
            .aggregate([failed, doc! { "$project": history }, doc! { "$merge": "outbox_attempts" }])
            .await?;
        db.client().database("admin").run_command(doc! { "fsync": 1 }).await?;
        Ok(())
    }
}

impl WeekStore for MongoWeek {
    const LANGUAGE: &str = "mongodb";

    fn store(&self) -> impl OutboxOperator + 'static {
        self.store.clone()
    }

    async fn fill(&self, rows: u32) {
        self.try_fill(rows).await.expect("a week");
    }

    /// These statements write only to a collection and a field that the store ignores.
    async fn bare(&self, statement: &str) -> Duration {
        let command: Document = serde_json::from_str(statement).expect(statement);
        let started = Instant::now();
        self.store.database().run_command(command).await.expect(statement);
        started.elapsed()
    }

    fn take_busy_time(&self) -> Duration {
        std::mem::take(&mut self.busy.lock().expect("no panic"))
    }
}
