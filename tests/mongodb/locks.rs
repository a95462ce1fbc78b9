//! A transaction that stays open, like that of a killed process, holds up only its own rows.

use crate::harness::Mongo;
use outbox_conformance::{
    BESIDE, LEASE, When, at, claim,
    events::{placed, placed_many},
    ids, recover, request,
    subject::Subject,
    wait::until,
};
use outbox_core::spi::{Mark, MarksHeldUp, Renewal, Transition};
use outbox_mongodb::{
    OutboxStore, OutboxTools, RowId, Status,
    doctor::DoctorOptions,
    mongodb::{
        ClientSession,
        bson::{Bson, doc},
    },
};
use std::{error::Error, time::Duration};

pub(crate) async fn lock(mongo: &Mongo, collection: &str, id: impl Into<Bson>) -> ClientSession {
    let mut session = mongo.db.client().start_session().await.unwrap();
    session.start_transaction().await.unwrap();
    let collection = mongo.collection(collection);
    let write = collection.update_one(doc! { "_id": id.into() }, doc! { "$inc": { "test": 1 } });
    assert_eq!(write.session(&mut session).await.unwrap().modified_count, 1);
    session
}

#[tokio::test]
async fn a_locked_row_holds_up_only_the_marks_of_its_key() {
    let mongo = Mongo::new().await;
    mongo.append(&["a", "a", "b", "b"].map(|key| placed(1).with_ordering_key(key))).await;
    let request = request(9);
    let rows = mongo.store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    let mark = |id| Mark { id, token: request.token, transition: Transition::Dispatched, is_replay: false };
    let marks: Vec<_> = ids(&rows).into_iter().map(mark).collect();
    let mut session = lock(&mongo, "outbox", 1).await;
    let error = mongo.store.mark(&marks).at(1).await.unwrap_err();
    let held_up = error.source().unwrap().downcast_ref::<MarksHeldUp>().unwrap();
    assert_eq!(*held_up, MarksHeldUp { rows: [RowId(1), RowId(2)].into(), lost: 0 });
    let states: Vec<_> = mongo.rows().await.iter().map(|row| row.status).collect();
    assert_eq!(states, [Status::Claimed, Status::Claimed, Status::Dispatched, Status::Dispatched]);
    // A renewal doesn't write the rows.
    let renewal = Renewal { rows: &[(RowId(1), request.token)], lease: LEASE };
    assert_eq!(mongo.store.renew(&renewal).at(2).await.unwrap().lost, []);
    let mut options = DoctorOptions::default();
    options.long_transaction = Duration::ZERO;
    let own = session
        .id()
        .get("id")
        .map(|id| if let Bson::Binary(id) = id { id.to_uuid().unwrap().to_string() } else { String::new() });
    let findings = mongo.store.examine(&options).await.unwrap().findings;
    assert!(
        findings
            .iter()
            .any(|finding| finding.code == "long-transaction" && finding.fix.contains(own.as_ref().unwrap()))
    );
    session.abort_transaction().await.unwrap();
    assert_eq!(mongo.store.mark(&marks[..2]).at(3).await.unwrap().marked, 2);
    mongo.drop().await;
}

#[tokio::test]
async fn a_locked_row_of_a_crashed_relay_keeps_no_other_from_being_recovered() {
    let mongo = Mongo::new().await;
    mongo.append(&placed_many(3)).await;
    claim(&mongo, 3, at(0)).await;
    let mut session = lock(&mongo, "outbox", 1).await;
    let one_slot = outbox_core::spi::Recovery::Beside { slots: 1, single: true };
    until("the others are recovered", async || {
        recover(&mongo, one_slot, 100).await;
        mongo.count("outbox", doc! { "crashes": 1 }).await == 2
    })
    .await;
    session.abort_transaction().await.unwrap();
    until("it is recovered too", async || ids(&recover(&mongo, one_slot, 100).await.1.rows) == [RowId(1)])
        .await;
    mongo.drop().await;
}

#[tokio::test]
async fn a_locked_row_that_waits_keeps_no_other_from_being_claimed() {
    let mongo = Mongo::new().await;
    mongo.append(&placed_many(3)).await;
    let mut session = lock(&mongo, "outbox", 1).await;
    assert_eq!(ids(&claim(&mongo, 3, at(0)).await.1), [RowId(2), RowId(3)]);
    session.abort_transaction().await.unwrap();
    mongo.drop().await;
}

/// The transaction stands for a renewal that comes between the recovery's snapshot and its commit.
#[tokio::test]
async fn a_lease_that_is_being_renewed_is_not_recovered() {
    let mongo = Mongo::new().await;
    mongo.append(&placed_many(1)).await;
    let (token, rows) = claim(&mongo, 1, at(0)).await;
    mongo.store.renew(&Renewal { rows: &[(rows[0].id, token)], lease: LEASE }).at(30).await.unwrap();
    assert_eq!(recover(&mongo, BESIDE, 70).await.1.rows, [], "only the renewal is still valid");
    let mut session = lock(&mongo, "outbox_leases", format!("1:{}", token.0)).await;
    assert_eq!(recover(&mongo, BESIDE, 100).await.1.rows, []);
    session.abort_transaction().await.unwrap();
    mongo.drop().await;
}
