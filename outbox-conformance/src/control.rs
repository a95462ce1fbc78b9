//! Pauses, and announcements of relays.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, When, at, request};
use crate::{
    events::{OrderPlaced, placed},
    subject::Subject,
};
use outbox_core::{
    HandlerError, OutboxOperator, OutboxStore, Relay, RelayConfig, Router,
    operate::{HandlerSets, Pause},
    spi::Announcement,
};
use std::time::Duration;

pub async fn a_pause_is_listed_with_its_author_until_it_is_resumed(subject: &impl Subject) {
    let store = subject.store();
    let pauses =
        [Pause::All, Pause::Event("orders.order-placed".into()), Pause::Handler("mail.confirm-order".into())];
    for pause in &pauses {
        store.pause(pause, "someone", None).await.unwrap();
        store.pause(pause, "ann", Some("the mail server is down")).await.unwrap();
    }
    let entries = store.control().await.unwrap().pauses;
    let listed: Vec<_> =
        entries.iter().map(|entry| (&entry.pause, &*entry.by, entry.reason.as_deref())).collect();
    let expected: Vec<_> =
        pauses.iter().map(|pause| (pause, "ann", Some("the mail server is down"))).collect();
    assert_eq!(listed, expected);
    for pause in &pauses {
        assert!(store.resume(pause).await.unwrap());
        assert!(!store.resume(pause).await.unwrap(), "it is no longer paused");
    }
    assert_eq!(store.control().await.unwrap().pauses, []);
}

pub async fn a_relay_is_listed_until_its_announcement_expires(subject: &impl Subject) {
    let store = subject.store();
    let handlers: HandlerSets =
        [(outbox_core::EventName::new("orders.order-placed", 1), ["mail.confirm-order".to_owned()].into())]
            .into();
    let announce = async |relay: &str, seconds| {
        let lasts = Duration::from_secs(30);
        let proceed = &[][..];
        let is_new = false;
        let now = at(seconds);
        let announcement = Announcement {
            schedules: &[],
            program: "tests",
            relay,
            handlers: &handlers,
            publications: &[],
            proceed,
            lasts,
            is_new,
        };
        store.announce(&announcement).when(now).await.unwrap();
    };
    let listed = async |seconds| {
        let relays = store.control().at(seconds).await.unwrap().relays;
        assert!(relays.iter().all(|relay| relay.handlers == handlers));
        relays.into_iter().map(|relay| relay.name).collect::<Vec<_>>()
    };
    announce("first", 0).await;
    announce("second", 0).await;
    announce("second", 20).await;
    assert_eq!(listed(29).await, ["first", "second"]);
    assert_eq!(listed(31).await, ["second"]);
    store.withdraw("second").await.unwrap();
    assert_eq!(listed(31).await, [""; 0]);
}

pub async fn claims_return_the_version_of_the_announcements(subject: &impl Subject) {
    let store = subject.store();
    let handlers = HandlerSets::new();
    let announce = async |relay, is_new| {
        let proceed = &[][..];
        let lasts = Duration::from_secs(30);
        let now = at(0);
        let announcement = Announcement {
            schedules: &[],
            program: "tests",
            relay,
            handlers: &handlers,
            publications: &[],
            proceed,
            lasts,
            is_new,
        };
        store.announce(&announcement).when(now).await.unwrap();
        store.control().at(0).await.unwrap().version
    };
    let first = announce("first", true).await;
    assert_eq!(announce("first", false).await, first, "a heartbeat is nothing new");
    let second = announce("second", true).await;
    assert_ne!(first, second);
    let ordered = placed(2).with_ordering_key("order/1");
    subject.append(&[placed(1), ordered]).await;
    let request = request(1);
    let claimed = store.claim(&request).at(0).await.unwrap();
    assert_eq!((claimed.rows.len(), claimed.relays_version.as_ref()), (1, Some(&second)));
    let claimed = store.claim_ordered(&request, BESIDE).at(0).await.unwrap();
    assert_eq!((claimed.rows.len(), claimed.relays_version.as_ref()), (1, Some(&second)));
    let request = super::request(1);
    let claimed = store.recover(&request, BESIDE).at(61).await.unwrap();
    assert_eq!((claimed.rows.len(), claimed.relays_version), (1, Some(second)));
}

pub async fn a_renamed_handler_is_paused_under_its_stored_id(subject: &impl Subject) {
    let store = subject.store();
    let book = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    let router = Router::builder().on("ledger.book", book).formerly("ledger.book", "billing.book");
    let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
    Relay::new(store.clone(), router.build().unwrap()).with_config(config).pass().await.unwrap();
    let [new, stored] = ["ledger.book", "billing.book"].map(|id| Pause::Handler(id.to_owned()));
    for id in [&new, &stored] {
        store.pause(&new, "ann", None).await.unwrap();
        let pauses = store.control().await.unwrap().pauses;
        assert_eq!(pauses.iter().map(|entry| &entry.pause).collect::<Vec<_>>(), [&stored]);
        assert!(store.resume(id).await.unwrap());
        assert_eq!(store.control().await.unwrap().pauses, []);
    }
}
