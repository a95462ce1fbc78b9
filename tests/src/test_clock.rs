//! Tests of the test kit's clock whose result depends on the store.
#![allow(missing_docs, clippy::missing_panics_doc)] // The names describe the tests.

use crate::{
    events::{CodeRequested, NoteTaken, OrderPlaced, placed},
    schedules::{SampleDue, time},
    subject::Subject,
};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    Envelope, HandlerError, MessageContext, OutboxOperator, Router, RouterBuilder, Scheduled,
    testing::{FaultPoint, PassResult, TestRelay},
};
use std::{
    collections::BTreeSet,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex},
    time::Duration,
};

pub const DAY: Duration = Duration::from_hours(24);

pub fn reminder(days: u32) -> Scheduled<OrderPlaced> {
    Scheduled::after(DAY * days, OrderPlaced { order_id: 1, total_cents: days.into() })
}

fn code() -> Envelope {
    Envelope::new(&CodeRequested { account_id: 1 }).unwrap()
}

fn accepting() -> RouterBuilder {
    Router::builder()
        .on("mail.remind", async |_: OrderPlaced| Ok::<_, HandlerError>(()))
        .on("mail.code", async |_: CodeRequested| Ok::<_, HandlerError>(()))
}

fn relay<S: Subject>(subject: &S, router: RouterBuilder) -> TestRelay<S::Store> {
    TestRelay::new(subject.store().clone(), router.build().unwrap())
}

pub async fn new_rows_follow_the_clock(subject: &impl Subject) {
    let mut relay = relay(subject, accepting());
    relay.advance(DAY * 30);
    let start = relay.now();
    subject.append(&[3, 7, 14].map(|days| Envelope::new(&reminder(days)).unwrap())).await;
    subject.append(&[code()]).await;
    for (days, dispatched) in [(0, 1), (2, 0), (1, 1), (4, 1), (6, 0), (1, 1)] {
        relay.advance(DAY * days);
        let PassResult::Done(report) = relay.pass().await else { panic!("no crash was requested") };
        assert_eq!((report.dispatched, report.too_late), (dispatched, 0), "{days} days later");
    }
    for row in subject.rows().await {
        let is_at_start = |time| (start..start + TimeDelta::days(1)).contains(time);
        assert!(is_at_start(&row.created_at) && is_at_start(&row.envelope.occurred_at), "{row:?}");
    }
}

pub async fn a_replay_follows_the_clock(subject: &impl Subject) {
    let refuse = async |_: CodeRequested| Err::<(), _>(HandlerError::terminal("no such address"));
    let mut relay = relay(subject, Router::builder().on("mail.code", refuse));
    let dead = subject.append(&[code()]).await[0];
    relay.drain().await.assert_dead(1);
    relay.advance(DAY * 30);
    let start = relay.now();
    let copy = subject.row_by_id(relay.store().replay(dead, "ann", None).await.unwrap()).await;
    assert!(copy.created_at >= start && copy.available_at == copy.created_at, "{copy:?}");
    assert_eq!(relay.drain().await.report.dead, 1);
}

pub async fn an_expired_event_fails_the_assertions_of_its_drain(subject: &impl Subject) {
    let mut relay = relay(subject, accepting());
    subject.append(&[code()]).await;
    relay.advance(DAY);
    let drained = relay.drain().await;
    let assertions: [&dyn Fn(); 2] = [&|| drained.assert_all_dispatched(), &|| drained.assert_dead(0)];
    for assertion in assertions {
        let panic = std::panic::catch_unwind(AssertUnwindSafe(assertion)).unwrap_err();
        let text = panic.downcast_ref::<String>().unwrap();
        assert!(text.contains("logins.code-requested") && text.contains("give_up_after"), "{text}");
    }
    relay.drain().await.assert_all_dispatched();
}

pub async fn a_test_can_deliver_only_what_is_due(subject: &impl Subject) {
    let fail_once = async |_: NoteTaken, cx: MessageContext| match cx.attempt() {
        1 => Err(HandlerError::transient("not yet").retry_after(DAY)),
        _ => Ok(()),
    };
    let mut relay = relay(subject, accepting().on("tests.note", fail_once).independent("mail.code"));
    let start = relay.now();
    let note = Envelope::new(&NoteTaken { text: String::new() }).unwrap();
    subject.append(&[code(), note, Envelope::new(&reminder(3)).unwrap()]).await;
    let drained = relay.drain_due().await;
    assert_eq!((drained.report.retried, drained.left.rows().len()), (1, 1), "{drained:?}");
    assert_eq!((relay.now() - start).num_hours(), 0);
    for (days, dispatched) in [(1, 1), (1, 0), (1, 1)] {
        relay.advance(DAY * days);
        let drained = relay.drain_due().await;
        drained.assert_all_dispatched();
        assert_eq!(drained.report.dispatched, dispatched);
    }
}

/// The occurrences expire after half an hour, so each has to be delivered on time.
pub async fn a_year_has_twelve_monthly_occurrences(subject: &impl Subject) {
    let router = accepting()
        .recurring("billing.monthly", "@monthly", "Europe/Berlin", |at| SampleDue { text: at.to_string() })
        .ignore::<SampleDue>();
    let mut relay = relay(subject, router);
    relay.advance((time("15 00:00") - relay.now()).to_std().unwrap());
    subject.append(&[40, 365, 366].map(|days| Envelope::new(&reminder(days)).unwrap())).await;
    relay.crash_at(FaultPoint::AfterClaim);
    let drained = relay.run_for(DAY * 365).await;
    drained.assert_all_dispatched();
    assert_eq!((drained.report.dispatched, drained.crashes), (12 + 2, 1));
    assert_eq!((relay.now() - time("15 00:00")).num_days(), 365);
    for row in subject.rows().await {
        assert!(row.finished_at.is_none_or(|at| (at - row.available_at).num_hours() == 0), "{row:?}");
    }
    // On its way to a later event, a drain stops for the stored occurrence.
    subject.append(&[Envelope::new(&reminder(100)).unwrap()]).await;
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    assert_eq!(drained.report.dispatched, 3);
}

/// A mail server that fails with `outage`, and records each call.
#[derive(Clone, Debug, Default)]
pub struct Mails(Arc<Mutex<MailServer>>);

#[derive(Debug, Default)]
struct MailServer {
    outage: Option<fn() -> HandlerError>,
    calls: Vec<DateTime<Utc>>,
    /// The orders whose mail has failed five times.
    flagged: BTreeSet<i32>,
}

impl Mails {
    pub fn set_outage(&self, outage: Option<fn() -> HandlerError>) {
        self.0.lock().unwrap().outage = outage;
    }

    pub fn calls(&self) -> Vec<DateTime<Utc>> {
        self.0.lock().unwrap().calls.clone()
    }

    pub fn flagged(&self) -> usize {
        self.0.lock().unwrap().flagged.len()
    }

    pub fn router(&self) -> RouterBuilder {
        let server = self.0.clone();
        Router::builder().on("mail.confirm", move |order: OrderPlaced, cx: MessageContext| {
            let mut server = server.lock().unwrap();
            server.calls.push(cx.now());
            server.flagged.extend((cx.attempt() >= 5).then_some(order.order_id));
            std::future::ready(server.outage.map_or(Ok(()), |error| Err(error())))
        })
    }
}

pub async fn a_requested_delay_holds_back_new_events_until_a_crash(subject: &impl Subject) {
    let (mails, delay) = (Mails::default(), TimeDelta::minutes(30));
    let busy = || HandlerError::unavailable("too many requests").retry_after(Duration::from_mins(30));
    let mut relay = relay(subject, mails.router());
    let hold = async |relay: &mut TestRelay<_>| {
        mails.set_outage(Some(busy));
        subject.append(&[placed(1)]).await;
        relay.drain_due().await;
        mails.set_outage(None);
        subject.append(&[placed(2)]).await;
        assert_eq!(relay.drain_due().await.report.dispatched, 0);
    };
    hold(&mut relay).await;
    relay.drain().await.assert_all_dispatched();
    let [refused, first, _] = mails.calls()[..] else { panic!("{:?}", mails.calls()) };
    assert!((delay..delay * 2).contains(&(first - refused)), "{refused} and {first}");

    let mut relay =
        TestRelay::new(subject.store().clone(), mails.router().ignore::<CodeRequested>().build().unwrap());
    hold(&mut relay).await;
    subject.append(&[code()]).await;
    relay.crash_at(FaultPoint::AfterMark);
    assert_eq!(relay.pass().await, PassResult::Crashed);
    assert_eq!(relay.drain_due().await.report.dispatched, 1);
}
