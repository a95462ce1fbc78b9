use super::{SECRET, Server, status};
use crate::backfill::bank::{self, account};
use outbox_core::{HandlerError, publish::Outgoing};
use outbox_seaorm::Backfill;
use outbox_tests::{database::TestDatabase, for_each_database, wait::until};
use outbox_webhooks::{Endpoint, Endpoints, Webhooks};
use sea_orm::ColumnTrait;
use std::collections::BTreeMap;

for_each_database!(each_tenant_gets_only_its_own_rows on [postgres]);

/// Each tenant has one endpoint, with the tenant's name.
struct Tenants(BTreeMap<String, String>);

impl Endpoints for Tenants {
    async fn of_event(&self, event: &Outgoing) -> Result<Vec<String>, HandlerError> {
        Ok(vec![event.headers.get("tenant").ok_or("the event has no tenant")?.clone()])
    }

    async fn find(&self, id: &str) -> Result<Option<Endpoint>, HandlerError> {
        Ok(Some(Endpoint::new(&self.0[id], SECRET)?))
    }

    async fn gone(&self, _: &str) -> Result<(), HandlerError> {
        unreachable!("each endpoint accepts its requests")
    }
}

async fn each_tenant_gets_only_its_own_rows(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 20).await;
    let server = Server::start(|_, _| status(204)).await;
    let tenants = Tenants(["acme", "zeta"].map(|name| (name.to_owned(), server.url(name))).into());
    let backfill = Backfill::new(bank::NAME, |row: &account::Model, events| {
        events.set_header("tenant", if row.id <= 12 { "acme" } else { "zeta" });
        bank::raise_found(row, events);
    })
    .deliver_to([outbox_webhooks::FAN_OUT]);
    let options = bank::options().backfill(backfill.clone()).router_with(|router, store| {
        Webhooks::new(store, tenants).events("bank.*").allow(|address| address.is_loopback()).add_to(router)
    });
    let relay = options.start(db).await.unwrap();
    let ids = |tenant| {
        let mut ids: Vec<_> =
            server.of(tenant).iter().map(|request| request.json()["data"]["id"].as_i64().unwrap()).collect();
        ids.sort_unstable();
        ids
    };

    backfill.start_once(db).await.unwrap();
    until("both have their rows", async || ids("acme").len() + ids("zeta").len() == 20).await;
    assert_eq!((ids("acme"), ids("zeta")), ((1..=12).collect(), (13..=20).collect()));
    assert!(server.of("zeta").iter().all(|request| request.is_signed_with(SECRET)));

    // One tenant asks for its rows again.
    assert_eq!(backfill.store_page(db, account::Column::Id.gt(12), None).await.unwrap().next, None);
    until("it has them twice", async || ids("zeta").len() == 16).await;
    assert_eq!(ids("acme").len(), 12);
    relay.shutdown().await.unwrap();
}
