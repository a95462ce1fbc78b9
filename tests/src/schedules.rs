//! Tests of recurring events whose result depends on the store. They pin the relay's clock to days in 2090.
#![allow(missing_docs, clippy::missing_panics_doc)] // The names describe the tests.

use crate::{conformance::When, events::NoteTaken, running::Running, subject::Subject, wait::until};
use chrono::{DateTime, FixedOffset, Utc};
use outbox_core::{
    Envelope, HandlerError, MessageContext, MessageId, OutboxEvent, OutboxOperator, OutboxStore, OutboxTools,
    Relay, Router, RouterBuilder, Scheduled, State, doctor::DoctorOptions, operate::Pause,
    spi::ScheduleAdvance,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

pub const NAME: &str = "reports.regular";

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "reports.sample-due", version = 1, ordering = none, give_up_after = "30m")]
pub struct SampleDue {
    pub text: String,
}

/// The texts of the handled occurrences.
type Handled = Arc<Mutex<Vec<String>>>;

/// Parses a day in January 2090 and a time in UTC: `01 09:00`.
pub fn time(text: &str) -> DateTime<Utc> {
    format!("2090-01-{}:00Z", text.replace(' ', "T")).parse().unwrap()
}

fn note(at: DateTime<FixedOffset>) -> NoteTaken {
    NoteTaken { text: at.format("%d %H:%M").to_string() }
}

/// Delivers all that is due at each of the times, and returns the texts of the handled occurrences.
async fn passes(store: &(impl OutboxStore + Clone), router: RouterBuilder, times: &[&str]) -> Vec<String> {
    let handled = Handled::default();
    let record = async |cx: MessageContext, State(handled): State<Handled>| {
        let payload: serde_json::Value = serde_json::from_str(cx.payload()).unwrap();
        handled.lock().unwrap().push(payload["text"].as_str().unwrap().to_owned());
        Ok::<_, HandlerError>(())
    };
    let router = router
        .state(handled.clone())
        .on("reports.note", move |_: NoteTaken, cx, handled| record(cx, handled))
        .on("reports.sample", move |_: SampleDue, cx, handled| record(cx, handled));
    let relay = Relay::new(store.clone(), router.build().unwrap());
    for at in times {
        while relay.pass().when(time(at)).await.unwrap().claimed > 0 {}
    }
    handled.lock().unwrap().clone()
}

/// Stores an occurrence and its cursor as release 0.1.4 does.
async fn store_as_released(store: &impl OutboxStore, after: &str, due: &str) {
    let due = time(due);
    let id =
        |due: DateTime<Utc>| MessageId::from_name(&format!("outbox-schedule {NAME} {}", due.timestamp()));
    let event =
        &Envelope::with_id(id(due), &Scheduled::at(due, NoteTaken { text: "by old rules".to_owned() }))
            .unwrap();
    let to = &serde_json::json!({ "due": due, "after": time(after), "relay": "old" }).to_string();
    let from = store.schedule_cursors().await.unwrap().remove(NAME);
    let stored = from.as_deref().map(|cursor| serde_json::from_str::<serde_json::Value>(cursor).unwrap());
    let replaces = stored.map(|cursor| id(cursor["due"].as_str().unwrap().parse().unwrap()));
    let advance = ScheduleAdvance { name: NAME, from: from.as_deref(), to, replaces, follows: None, event };
    assert!(store.advance_schedule(&advance).await.unwrap());
}

/// In January, 09:00 in Vancouver is 16:00 UTC, and was 17:00 by the rules of 2025. In Casablanca it has become an hour later.
pub async fn an_occurrence_of_outdated_zone_rules_is_replaced_and_not_doubled(subject: &impl Subject) {
    let store = subject.store();
    let daily = |zone| Router::builder().recurring(NAME, "0 9 * * *", zone, note);
    let vancouver = || daily("America/Vancouver");
    store_as_released(store, "01 00:00", "01 17:00").await;
    assert_eq!(passes(store, vancouver(), &["01 12:00", "01 15:59"]).await, [""; 0]);
    assert_eq!(passes(store, vancouver(), &["01 16:00", "01 17:00"]).await, ["01 09:00"]);
    // The upgrade comes between the right time and the stored one.
    store_as_released(store, "01 17:00", "02 17:00").await;
    assert_eq!(passes(store, vancouver(), &["02 16:30", "02 17:00"]).await, ["02 09:00"]);
    // A relay of the release follows an occurrence that fired at its right time with the same one.
    assert_eq!(passes(store, vancouver(), &["03 16:00"]).await, ["03 09:00"]);
    store_as_released(store, "03 16:00", "03 17:00").await;
    assert_eq!(passes(store, vancouver(), &["03 16:01", "03 17:00", "04 16:00"]).await, ["04 09:00"]);
    // The stored one fires an hour early, before it can be replaced.
    store_as_released(store, "04 08:00", "05 08:00").await;
    assert_eq!(passes(store, daily("Africa/Casablanca"), &["05 08:00", "05 09:00"]).await, ["by old rules"]);
    // The upgrade also changes the expression, whose old time is an hour after a new one.
    store_as_released(store, "06 00:00", "20 17:00").await;
    assert_eq!(passes(store, vancouver(), &["06 01:00", "06 16:00"]).await, ["06 09:00"]);
}

pub async fn a_corrected_function_replaces_the_stored_payload_but_revives_no_skipped_one(
    subject: &impl Subject,
) {
    let store = subject.store();
    let saying = |text: &'static str| {
        Router::builder().recurring(NAME, "0 9 * * *", "utc", move |_| NoteTaken { text: text.to_owned() })
    };
    passes(store, saying("wrong"), &["01 00:00"]).await;
    passes(store, saying("right"), &["01 01:00"]).await;
    let replaced = subject.rows().await;
    assert_eq!(passes(store, saying("right"), &["01 02:00", "01 09:00"]).await, ["right"]);
    let rows = subject.rows().await;
    assert_eq!((rows[0].id, rows[0].envelope.occurred_at), (replaced[0].id, time("01 09:00")));
    store.skip(rows[1].id, "ann", None).await.unwrap();
    assert_eq!(passes(store, saying("better"), &["01 10:00", "02 09:00", "03 09:00"]).await, ["better"]);
}

pub async fn after_downtime_the_newest_occurrence_runs_if_the_stored_one_has_expired(subject: &impl Subject) {
    let store = subject.store();
    let hourly =
        || Router::builder().recurring(NAME, "0 * * * *", "UTC", |at| SampleDue { text: note(at).text });
    assert_eq!(passes(store, hourly(), &["01 09:50", "01 11:05"]).await, ["01 11:00"]);
    assert_eq!(passes(store, hourly(), &["01 12:20"]).await, ["01 12:00"], "the stored one hasn't expired");
    assert_eq!(passes(store, hourly(), &["01 17:30", "01 17:59"]).await, [""; 0], "all have expired");
    assert_eq!(passes(store, hourly(), &["01 18:00"]).await, ["01 18:00"]);
}

pub async fn without_overlap_one_occurrence_is_unfinished_and_a_dead_letter_ends_nothing(
    subject: &impl Subject,
) {
    let store = subject.store();
    let calls = Handled::default();
    let send = async |note: NoteTaken, State(calls): State<Handled>| {
        let mut calls = calls.lock().unwrap();
        calls.push(note.text);
        match calls.len() {
            1 => Err(HandlerError::transient("it takes long").retry_after(Duration::from_mins(30))),
            2 => Err(HandlerError::terminal("it has failed")),
            _ => Ok(()),
        }
    };
    let router = Router::builder()
        .state(calls.clone())
        .recurring(NAME, "*/10 * * * *", "UTC", note)
        .without_overlap(NAME);
    let router = router.on("reports.send", send).independent("reports.send").build().unwrap();
    let relays = [(); 2].map(|()| Relay::new(store.clone(), router.clone()));
    for at in ["08:55", "09:00", "09:10", "09:20", "09:35", "09:36", "09:40", "09:50"] {
        for relay in &relays {
            relay.pass().when(time(&format!("01 {at}"))).await.unwrap();
        }
    }
    assert_eq!(*calls.lock().unwrap(), ["01 09:00", "01 09:00", "01 09:40", "01 09:50"]);
}

fn nightly() -> RouterBuilder {
    Router::builder().recurring(NAME, "0 2 * * *", "UTC", note)
}

pub async fn missed_occurrences_are_made_up_one_after_the_other(subject: &impl Subject) {
    let calls = Handled::default();
    let send = async |note: NoteTaken, cx: MessageContext, State(calls): State<Handled>| {
        calls.lock().unwrap().push(note.text[..2].to_owned());
        match &note.text[..2] {
            "02" if cx.attempt() == 1 => {
                Err(HandlerError::transient("not yet").retry_after(Duration::from_mins(30)))
            }
            "03" => Err(HandlerError::terminal("it has failed")),
            _ => Ok(()),
        }
    };
    let router = nightly().state(calls.clone()).on("reports.send", send).independent("reports.send");
    let router = router.build().unwrap();
    let [first, second] = [(); 2].map(|()| Relay::new(subject.store().clone(), router.clone()));
    for at in ["01 00:00", "04 09:00", "04 09:10", "04 10:00", "05 02:00"] {
        for relay in [&first, &second].repeat(2) {
            relay.pass().when(time(at)).await.unwrap();
        }
    }
    assert_eq!(*calls.lock().unwrap(), ["01", "02", "02", "03", "04", "05"]);
}

pub async fn nothing_is_made_up_during_a_pause_or_after_a_skip(subject: &impl Subject) {
    let store = subject.store();
    passes(store, nightly(), &["01 00:00"]).await;
    // The stored occurrence finishes, so only the pause holds the next ones back.
    assert_eq!(passes(store, Router::builder(), &["01 02:00"]).await, ["01 02:00"]);
    store.pause(&Pause::All, "ann", None).await.unwrap();
    passes(store, nightly(), &["03 09:00"]).await;
    assert_eq!(subject.rows().await.len(), 1);
    store.resume(&Pause::All).await.unwrap();
    assert_eq!(passes(store, nightly(), &["03 09:01", "03 09:02"]).await, ["02 02:00", "03 02:00"]);

    // The steps after a restore.
    store.pause(&Pause::All, "ann", None).await.unwrap();
    passes(store, nightly(), &["07 09:00"]).await;
    store.skip(subject.rows().await.last().unwrap().id, "ann", None).await.unwrap();
    store.resume(&Pause::All).await.unwrap();
    assert_eq!(passes(store, nightly(), &["07 09:01", "08 02:00"]).await, ["08 02:00"]);
}

pub async fn only_the_newest_hundred_are_made_up_and_the_doctor_reports_the_others(
    store: &(impl OutboxTools + Clone),
) {
    let hourly = Router::builder().recurring(NAME, "0 * * * *", "UTC", note).ignore::<NoteTaken>();
    let relay = Relay::new(store.clone(), hourly.build().unwrap());
    let findings = async |at| {
        let findings = store.examine(&DoctorOptions::default()).when(time(at)).await.unwrap().findings;
        findings.into_iter().filter(|finding| finding.code == "schedule-missed").collect::<Vec<_>>()
    };
    // 01:00 is stored, and the next 103 hours are missed. Two more pass while they are made up.
    for at in ["01 00:30", "05 08:30", "05 08:30", "05 10:30"] {
        relay.pass().when(time(at)).await.unwrap();
    }
    let [finding] = &findings("05 11:00").await[..] else { panic!("one finding") };
    let parts = [NAME, " 4 ", "2090-01-01 02:00:00", "2090-01-01 06:00:00"];
    assert!(parts.iter().all(|part| finding.what.contains(part)), "{finding:?}");
    relay.pass().when(time("05 10:31")).await.unwrap();
    assert_eq!(findings("11 11:00").await.len(), 1);
    assert_eq!(findings("12 11:00").await, []);
}

pub async fn a_relay_refuses_a_renamed_schedule(store: &(impl OutboxStore + Clone)) {
    let pass = async |name: &str| {
        let router = Router::builder().recurring(name, "0 0 29 2 *", "UTC", note).ignore::<NoteTaken>();
        Relay::new(store.clone(), router.build().unwrap()).pass().await
    };
    pass("reports.old").await.unwrap();
    let error = pass("reports.new").await.unwrap_err().to_string();
    assert!(error.contains("renamed-schedule:reports.new"), "{error}");
    assert_eq!(store.schedule_cursors().await.unwrap().len(), 1);
}

pub async fn doctor_reports_an_occurrence_that_no_live_relay_declares(store: &(impl OutboxTools + Clone)) {
    let start = async |name: &str| {
        let router = Router::builder().recurring(name, "0 0 29 2 *", "UTC", note).ignore::<NoteTaken>();
        let router = router.accept_risk("renamed-schedule:reports.new");
        let running = Running::start(Relay::new(store.clone(), router.build().unwrap()));
        until("it is stored", async || store.schedule_cursors().await.unwrap().contains_key(name)).await;
        running
    };
    let findings = async || {
        let findings = store.examine(&DoctorOptions::default()).await.unwrap().findings;
        findings.into_iter().filter(|finding| finding.code == "schedule-undeclared").collect::<Vec<_>>()
    };
    let old = start("reports.old").await;
    let new = start("reports.new").await;
    assert_eq!(findings().await, []);
    old.stop().await;
    let [finding] = &findings().await[..] else { panic!("one finding") };
    let row = finding.subject.rows[0];
    assert!(
        finding.what.contains("reports.old") && finding.fix.contains(&format!("skip {row}")),
        "{finding:?}"
    );
    store.skip(row, "ann", None).await.unwrap();
    assert_eq!(findings().await, []);
    new.stop().await;
    assert_eq!(findings().await, [], "without a live relay, nothing is known");
}
