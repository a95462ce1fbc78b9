use outbox_core::{Envelope, HandlerError, MessageContext, MessageId, OutboxEvent, RelayConfig, State, Step};
use outbox_seaorm::{Outbox, StartOptions, Tx};
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::{OrderPlaced, placed_many},
    for_each_database,
    payments::{Provider, Reply, timed_out},
    running::fast,
    subject::{Sql, Subject},
    wait::until,
};
use schemars::JsonSchema;
use sea_orm::ConnectionTrait;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

for_each_database!(each_charge_is_settled_or_refunded_once_while_customers_cancel);

const ORDERS: i32 = 24;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "steps.refund-requested", version = 1, ordering = none)]
struct RefundRequested;

/// The provider's endpoint for refunds.
#[derive(Clone)]
struct Refunds(Provider);

/// Checks the invoice after the step, as docs/exactly-once.md advises. Its first attempt fails after the charge.
async fn charge(
    order: OrderPlaced,
    step: Step,
    cx: MessageContext,
    State(provider): State<Provider>,
    tx: Tx,
) -> Result<(), HandlerError> {
    provider.pay(step).await?;
    let tx = tx.begin().await?;
    let settle =
        format!("UPDATE invoices SET state = 'paid' WHERE id = {} AND state = 'open'", order.order_id);
    if tx.execute_unprepared(&settle).await?.rows_affected() == 0 {
        Outbox::new().append_envelopes(tx, &[Envelope::new(&RefundRequested)?]).await?;
    }
    if cx.attempt() == 1 { Err(HandlerError::transient("deadlock")) } else { Ok(()) }
}

async fn refund(_: RefundRequested, step: Step, State(refunds): State<Refunds>) -> Result<(), HandlerError> {
    refunds.0.pay(step).await.map(drop)
}

async fn each_charge_is_settled_or_refunded_once_while_customers_cancel(database: &TestDatabase) {
    let rows: Vec<_> = (1..=ORDERS).map(|id| format!("({id}, 'open')")).collect();
    let sql = async |sql: &str| database.db.execute_unprepared(sql).await.unwrap();
    sql("CREATE TABLE invoices (id INT PRIMARY KEY, state VARCHAR(9))").await;
    sql(&format!("INSERT INTO invoices VALUES {}", rows.join(", "))).await;
    let cancel = async |id| {
        sql(&format!("UPDATE invoices SET state = 'cancelled' WHERE id = {id} AND state = 'open'")).await
    };
    cancel(1).await;

    let replies = [Reply::ChargesSilently(timed_out), Reply::Charges];
    let (charges, refunds) = (Provider::with(&replies), Provider::with(&replies));
    let mut replicas = Vec::new();
    for _ in 0..2 {
        let mut config = RelayConfig { batch_size: 4, program: "shop".to_owned(), ..fast() };
        (config.retry.base, config.circuit.base) = (Duration::from_millis(20), Duration::from_millis(20));
        let (charges, refunds) = (charges.clone(), Refunds(refunds.clone()));
        let options = StartOptions::new().config(config).router(|router| {
            let router = router.discover_only([]).state(charges).state(refunds);
            router.on("payments.charge", charge).on("payments.refund", refund).independent("*")
        });
        let options = if database.backend == Backend::Sqlite { options.shared_pool() } else { options };
        replicas.push(options.start(&database.connect().await).await.unwrap());
    }
    Sql::new(database).append(&placed_many(ORDERS)).await;
    for id in (2..=ORDERS).step_by(2) {
        let is_charged = async || charges.counts()[1] >= usize::try_from(id).unwrap();
        until("the next customers are charged", is_charged).await;
        cancel(id).await;
    }
    until("each charge is settled or refunded", async || {
        let refunded = i64::try_from(refunds.counts()[1]).unwrap();
        database.count("invoices WHERE state = 'paid'").await + refunded >= ORDERS.into()
    })
    .await;
    for replica in replicas {
        replica.shutdown().await.unwrap();
    }

    let cancelled = usize::try_from(database.count("invoices WHERE state = 'cancelled'").await).unwrap();
    let distinct =
        |provider: &Provider| provider.books().charges.iter().copied().collect::<BTreeSet<MessageId>>().len();
    assert_eq!([charges.counts()[0], distinct(&charges)], [usize::try_from(ORDERS).unwrap(); 2]);
    assert_eq!([refunds.counts()[0], distinct(&refunds)], [cancelled; 2]);
    assert_eq!(database.count("invoices WHERE state = 'open'").await, 0);
}
