use super::builds::{Behaviour, Log, Step, relay, run, steps};
use outbox_core::{
    OutboxOperator, RelayError, RouterBuilder, Status,
    operate::{OperateError, Pause},
    testing::MemoryStore,
};
use outbox_tests::wait::until;
use std::time::Duration;
use tokio::time::sleep;

#[outbox_tests::test(start_paused = true)]
async fn a_renamed_handler_continues_and_can_be_rolled_back() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let old = || log.router(&["billing.book", "mail.send"]).independent("billing.book");
    log.set("billing.book", Behaviour::BeDown);
    let first = run(&store, "shop", old()).await;
    store.append_envelopes(&steps(0..4, 2)).unwrap();
    until("they are handed over", async || store.deliveries().len() == 4).await;
    first.stop().await;
    let renamed = log.router(&["ledger.book", "mail.send"]).formerly("ledger.book", "billing.book");
    let second = run(&store, "shop", renamed).await;
    until("it has the old deliveries", async || log.count("ledger.book") == 4).await;
    store.pause(&Pause::Handler("ledger.book".into()), "ann", None).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    store.append_envelopes(&steps(4..6, 2)).unwrap();
    until("the mails are sent", async || log.count("mail.send") == 6).await;
    second.stop().await;
    log.set("billing.book", Behaviour::Succeed);
    let third = run(&store, "shop", old()).await;
    store.append_envelopes(&steps(6..8, 2)).unwrap();
    until("the mails are sent", async || log.count("mail.send") == 8).await;
    assert_eq!(log.count("billing.book"), 0, "the pause has outlasted the rollback");
    assert!(store.resume(&Pause::Handler("ledger.book".into())).await.unwrap());
    until("it has the rest", async || log.count("billing.book") == 4).await;
    third.stop().await;
    log.assert_in_order("ledger.book", 0..4, 2);
    log.assert_in_order("billing.book", 4..8, 2);
}

#[outbox_tests::test(start_paused = true)]
async fn a_pause_from_before_a_rename_outlasts_its_rollback() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let old = || relay(&store, "shop", log.router(&["billing.book"]));
    old().pass().await.unwrap();
    store.pause(&Pause::Handler("ledger.book".into()), "ann", None).await.unwrap();
    let renamed = log.router(&["ledger.book"]).formerly("ledger.book", "billing.book");
    relay(&store, "shop", renamed).pass().await.unwrap();
    store.append_envelopes(&steps(0..1, 1)).unwrap();
    old().pass().await.unwrap();
    assert_eq!(log.count("billing.book"), 0);
    assert!(store.resume(&Pause::Handler("billing.book".into())).await.unwrap());
    old().pass().await.unwrap();
    assert_eq!(log.count("billing.book"), 1);
}

#[outbox_tests::test(start_paused = true)]
async fn a_rename_that_contradicts_the_registry_does_not_start() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let pass = async |router: RouterBuilder| relay(&store, "shop", router).pass().await.map(drop);
    let refusal = async |router| match pass(router).await {
        Err(RelayError::Renamed(problems)) => problems.join("\n"),
        other => panic!("{other:?}"),
    };
    pass(log.router(&["billing.book", "mail.send"])).await.unwrap();
    let renamed = |id, first| log.router(&[id]).formerly(id, first);
    for unknown in ["biling.book", "accounts.book"] {
        let typo = refusal(renamed("ledger.book", unknown)).await;
        assert!(typo.contains(r#"did you mean `.formerly("ledger.book", "billing.book")`?"#), "{typo}");
    }
    let both = refusal(renamed("mail.send", "billing.book")).await;
    assert!(both.ends_with(r#"add `.retired("billing.book")`"#), "{both}");
    pass(renamed("ledger.book", "billing.book")).await.unwrap();
    for router in [
        log.router(&["ledger.book"]),
        renamed("books.book", "ledger.book"),
        renamed("ledger.book", "mail.send"),
    ] {
        let stored = refusal(router).await;
        assert!(stored.starts_with(r#""ledger.book" is stored as "billing.book""#), "{stored}");
    }
    pass(renamed("books.book", "billing.book")).await.unwrap();
}

#[test]
fn unknown_and_used_ids_are_errors_of_the_router() {
    let router = || Log::default().router(&["mail.send", "search.index"]);
    for (router, expected) in [
        (router().independent("mail.sned"), r#"did you mean "mail.send"?"#),
        (router().independent("sms.*"), r#"no handler "sms.*""#),
        (router().formerly("serch.index", "old.index"), r#"did you mean "search.index"?"#),
        (router().formerly("mail.send", "search.index"), "but this router uses it"),
        (router().formerly("mail.send", "a.b").formerly("mail.send", "a.c"), "has two former ids"),
        (router().formerly("mail.send", "Old"), "is invalid"),
        (router().retired("mail.send"), "but this router uses it"),
    ] {
        let error = router.build().unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("renames.rs"), "{error}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_deleted_handler_collects_deliveries_until_it_is_retired() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let old = run(&store, "shop", log.router(&["fax.send", "mail.send"])).await;
    let running = store.retire("fax.send", None, "ann").await;
    assert!(matches!(running, Err(OperateError::Running { .. })), "{running:?}");
    old.stop().await;
    let deleted = run(&store, "shop", log.router(&["mail.send"])).await;
    store.append_envelopes(&steps(0..4, 2)).unwrap();
    sleep(Duration::from_mins(5)).await;
    let signals = store.signals().await.unwrap();
    let fax = &signals.handlers[0];
    assert_eq!(
        (fax.is_running, fax.open_deliveries(), fax.registered_by.as_deref()),
        (false, 4, Some("shop on host"))
    );
    assert!(signals.lag() > Duration::from_mins(4), "so alerts fire");
    deleted.stop().await;
    let retired = run(&store, "shop", log.router(&["mail.send"]).retired("fax.send")).await;
    store.append_envelopes(&steps(4..8, 2)).unwrap();
    until("the mails are sent", async || log.count("mail.send") == 8).await;
    retired.stop().await;
    assert_eq!(store.deliveries().len(), 0);
    let unknown = store.retire("fax.sned", None, "ann").await.unwrap_err().to_string();
    assert!(unknown.ends_with(r#"did you mean "fax.send"?"#), "{unknown}");
}

#[outbox_tests::test(start_paused = true)]
async fn a_retired_handler_gets_its_events_as_long_as_a_relay_has_it() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let old = run(&store, "shop", log.router(&["fax.send"])).await;
    let new = run(&store, "shop", log.router(&["mail.send"]).retired("fax.send")).await;
    sleep(Duration::from_mins(1)).await;
    store.append_envelopes(&steps(0..10, 5)).unwrap();
    until("both have them", async || log.count("fax.send") + log.count("mail.send") == 20).await;
    old.stop().await;
    store.append_envelopes(&steps(10..20, 5)).unwrap();
    sleep(Duration::from_mins(1)).await;
    new.stop().await;
    assert_eq!((log.count("mail.send"), store.deliveries().len()), (20, 0));
}

#[outbox_tests::test(start_paused = true)]
async fn an_ignored_event_ends_for_the_routers_own_handlers_after_ten_minutes() {
    use outbox_tests::events::OrderPlaced;
    let (store, log) = (MemoryStore::default(), Log::default());
    run(&store, "shop", log.router(&["mail.send"])).await.stop().await;
    let other = async |_: OrderPlaced| Ok::<_, outbox_core::HandlerError>(());
    let relay = run(&store, "shop", log.router(&[]).on("mail.send", other).ignore::<Step>()).await;
    store.append_envelopes(&steps(0..2, 2)).unwrap();
    sleep(Duration::from_mins(5)).await;
    assert_eq!(store.deliveries().len(), 2, "the build that reads them may only restart");
    sleep(Duration::from_mins(6)).await;
    relay.stop().await;
    assert!(store.deliveries().is_empty() && store.rows().iter().all(|row| row.status == Status::Dispatched));
}
