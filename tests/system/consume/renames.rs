//! Subscriptions that get another name, or read what another one has read.

use outbox_core::{
    HandlerError,
    consume::InboundStore,
    testing::{MemoryBroker, MemorySubscription},
};
use outbox_seaorm::{StartError, StartOptions, TableNames};
use outbox_tests::{
    database::TestDatabase,
    events::OrderNumbered,
    for_each_database,
    receiving::{Service, numbered, publication, publish},
};

for_each_database!(a_start_is_refused_if_a_new_name_would_repeat_purged_events);

async fn send(broker: &MemoryBroker, destination: &str, number: u32) {
    publish(publication(broker.clone(), destination), &[numbered(number)]).await;
}

async fn a_start_is_refused_if_a_new_name_would_repeat_purged_events(database: &TestDatabase) {
    let (broker, tables) = (MemoryBroker::default(), TableNames::new().prefix("in_"));
    tables.migrate(&database.db).await.unwrap();
    let service = Service::on(tables.store(database.db.clone()));
    send(&broker, "orders", 1).await;
    service.run_until(broker.subscribe("team/old", "orders"), 1).await;
    service.purge().await;
    let start = async |options: StartOptions, sources: Vec<MemorySubscription>| {
        let ignore = async |_: OrderNumbered| Ok::<_, HandlerError>(());
        let options = options.router(|router| router.discover_only([]).on("tests.record", ignore));
        let options = sources.into_iter().fold(options, |all, source| all.consume(source, ["tests.record"]));
        options.start(&database.db).await?.shutdown().await.unwrap();
        Ok::<_, StartError>(())
    };
    let orders = |name| broker.subscribe(name, "orders");

    let refused = start(StartOptions::new(), vec![orders("new")]).await;
    let Err(StartError::Risks(risks)) = refused else { panic!("{refused:?}") };
    let text = risks.to_string();
    assert!(text.contains("renamed-subscription:new") && text.contains(r#".formerly("team/old")"#), "{text}");
    assert!(service.store.positions("new").await.unwrap().is_empty(), "the next start is refused too");

    start(StartOptions::new(), vec![broker.subscribe("other", "payments")]).await.unwrap();
    let refused = start(StartOptions::new(), vec![orders("team/old"), orders("added")]).await;
    let Err(StartError::Risks(risks)) = refused else { panic!("{refused:?}") };
    assert!(risks.to_string().contains("second-subscription:added"), "{risks}");
    let accepting = StartOptions::new().accept_risk("second-subscription:added");
    start(accepting, vec![orders("team/old"), orders("added")]).await.unwrap();
    let continuing = orders("continuing").formerly("team/old");
    start(StartOptions::new(), vec![orders("team/old"), orders("added"), continuing]).await.unwrap();
    // Neither has received anything.
    let together = ["a", "b", "c"].map(|name| broker.subscribe(name, "invoices"));
    start(StartOptions::new(), together.into()).await.unwrap();
    start(StartOptions::new().accept_risk("renamed-subscription:new"), vec![orders("new")]).await.unwrap();
    start(StartOptions::new(), vec![orders("team/old")]).await.unwrap();
}

#[outbox_tests::test]
async fn a_former_name_gives_its_positions_once() {
    let (broker, service) = (MemoryBroker::default(), Service::default());
    let orders = |name| broker.subscribe(name, "orders");
    send(&broker, "orders", 1).await;
    service.run_until(orders("first"), 1).await;
    send(&broker, "orders", 2).await;
    // While the rows exist, they recognise the duplicates.
    service.run_until(orders("second"), 2).await;
    service.purge().await;
    let refusal = service.refusal(orders("third").formerly("misspelt")).await;
    assert!(refusal.contains(r#""first""#) && refusal.contains(r#""second""#), "{refusal}");
    for number in [3, 4] {
        send(&broker, "orders", number).await;
        service.run_until(orders("third").formerly("second"), number).await;
        service.purge().await;
    }
    assert_eq!(service.numbers(), [1, 2, 3, 4]);
}

#[outbox_tests::test]
async fn a_subscription_is_refused_if_it_turns_to_the_purged_events_of_another() {
    let (broker, service) = (MemoryBroker::default(), Service::default());
    for (name, destination, number) in [("mail", "orders", 1), ("billing", "payments", 2)] {
        send(&broker, destination, number).await;
        service.run_until(broker.subscribe(name, destination), number).await;
    }
    service.purge().await;
    let refusal = service.refusal(broker.subscribe("billing", "orders")).await;
    assert!(refusal.contains("second-subscription:billing") && refusal.contains(r#""mail""#), "{refusal}");
}
