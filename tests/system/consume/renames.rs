//! Subscriptions that get another name.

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
    start(StartOptions::new(), vec![orders("team/old"), orders("added")]).await.unwrap();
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
