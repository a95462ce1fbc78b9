//! A producer is deployed before its consumer.

use super::{Site, StartOptions, connection, own, received};
use outbox_core::{
    Envelope, HandlerError, OutboxOperator, OutboxTools, Relay, RelayConfig, Router,
    doctor::DoctorOptions,
    observe::Observed,
    operate::CatchUp,
    publish::Publication,
    spi::parse_time,
    testing::{Inspect, MemoryBroker, MemoryStore},
};
use outbox_tests::{
    events::{NoteTaken, OrderPlaced, OrderShipped, placed},
    running::fast,
    wait::until,
};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

/// A broker with a shipment, a note and an order of one key.
async fn broker() -> MemoryBroker {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    let shipped = Envelope::new(&OrderShipped { carrier: "us".to_owned() }).unwrap();
    let note = Envelope::new(&NoteTaken { text: String::new() }).unwrap();
    store.append_envelopes(&[shipped, note, placed(1)].map(|event| event.with_ordering_key("a"))).unwrap();
    let publication = Publication::new("broker.orders", broker.clone()).to("orders");
    let publication = publication.event::<OrderShipped>().event::<NoteTaken>().event::<OrderPlaced>();
    let relay = Relay::new(store, Router::builder().discover_only([]).publish(publication).build().unwrap());
    while relay.pass().await.unwrap().claimed > 0 {}
    broker
}

fn counting<E>(
    calls: &Arc<AtomicU64>,
) -> impl Fn(E) -> std::future::Ready<Result<(), HandlerError>> + Clone + use<E> {
    let calls = calls.clone();
    move |_| {
        calls.fetch_add(1, SeqCst);
        std::future::ready(Ok(()))
    }
}

async fn fixes(store: &impl OutboxTools) -> Vec<String> {
    let found = Box::pin(store.examine(&DoctorOptions::default())).await.unwrap().findings;
    found
        .into_iter()
        .filter(|finding| finding.code == "events-unhandled")
        .map(|finding| finding.fix)
        .collect()
}

pub(super) async fn an_event_from_before_its_handler_is_kept_and_the_doctor_names_its_catch_up(site: &Site) {
    let broker = broker().await;
    let [orders, shipments, alerts] = [(); 3].map(|()| Arc::<AtomicU64>::default());
    let old_build = || {
        let alerts = alerts.clone();
        StartOptions::new()
            .config(RelayConfig { program: "shop".to_owned(), ..fast() })
            .router(|router| router.discover_only([]).on("early.order", counting::<OrderPlaced>(&orders)))
            .consume_with(broker.subscribe("shop", "orders"), ["early.*"], |consumer| {
                consumer.ignore_events(["notes.*", "orders.order-placed"])
            })
            .observe(move |observed| {
                if let Observed::Received { skipped, .. } = observed {
                    alerts.fetch_add(*skipped, SeqCst);
                }
            })
    };
    let old = old_build().start(connection(site)).await.unwrap();
    until("the key isn't blocked", async || orders.load(SeqCst) == 1 && alerts.load(SeqCst) == 1).await;
    old.shutdown().await.unwrap();
    assert_eq!((received(site).all_rows().await.unwrap().len(), fixes(&own(site)).await.len()), (2, 0));

    let new = old_build().router(|router| router.on("early.ship", counting::<OrderShipped>(&shipments)));
    let new = new.start(connection(site)).await.unwrap();
    let [fix] = &fixes(&own(site)).await[..] else { panic!("the doctor names one catch-up") };
    let since =
        fix.strip_prefix("outbox --prefix in_ catch-up --handler early.ship --unhandled --since ").unwrap();
    let mut request = CatchUp::new("early.ship", parse_time(since, chrono::Utc::now()).unwrap());
    request.only_unhandled = true;
    assert_eq!(received(site).catch_up(&request, "ann", None).await.unwrap().events, 1);
    until("it is handled", async || shipments.load(SeqCst) == 1).await;
    new.shutdown().await.unwrap();
    assert_eq!(fixes(&received(site)).await, [""; 0]);
}
