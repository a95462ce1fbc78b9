//! Records the submitted forms of the console in `outbox_control`, so that all its replicas run each form once.

use crate::{
    db::{Db, Name, Result, Update},
    rows::{Reader, date},
    store::control,
};
use mongodb::bson::doc;
use outbox_core::{MessageId, spi::store_rules::after};
use std::time::Duration;

const SUBMISSION: &str = "submission";

fn document_id(id: MessageId) -> String {
    control::id(SUBMISSION, &id.to_string())
}

/// The first caller's random `owner` stays in the document, so a repeated write has the same result.
pub(super) async fn begin(db: &Db, id: MessageId, retention: Duration) -> Result<bool> {
    let now = db.clock().await?;
    let mut expired = control::of_kind(SUBMISSION);
    expired.insert("until", doc! { "$lte": date(now) });
    db.delete(Name::Control, db.query(Name::Control, expired.clone()).ids().await?, expired).await?;

    let owner = MessageId::new().to_string();
    let first = doc! { "$setOnInsert": { "owner": &owner, "until": date(after(now, retention)) } };
    db.update(Name::Control, vec![Update::upsert(document_id(id), first)]).await?;
    Ok(field(db, id, "owner").await? == Some(owner))
}

pub(super) async fn end(db: &Db, id: MessageId, result: Option<&str>) -> Result<()> {
    let Some(result) = result else {
        return control::remove(db, SUBMISSION, &id.to_string()).await.map(drop);
    };
    let update = Update::one(doc! { "_id": document_id(id) }, doc! { "$set": { "result": result } });
    db.update(Name::Control, vec![update]).await.map(drop)
}

pub(super) async fn result(db: &Db, id: MessageId) -> Result<Option<String>> {
    field(db, id, "result").await
}

async fn field(db: &Db, id: MessageId, name: &'static str) -> Result<Option<String>> {
    let stored = db.by_id(Name::Control, document_id(id)).await?;
    Ok(stored.and_then(|stored| Reader::new(&stored).text(name)))
}
