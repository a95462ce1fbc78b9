//! Reads documents.

use super::{Db, Name, Result, SERVER_TIMEOUT};
use futures_util::TryStreamExt;
use mongodb::{
    bson::{Bson, Document, doc},
    options::{AggregateOptions, Hint},
};

/// The cursor batch size, in documents. It exceeds any result, so only the server's size limit splits a
/// response.
const CURSOR_BATCH_SIZE: u32 = 1_000_000;

/// A builder for an aggregation pipeline on one collection.
#[must_use]
pub(crate) struct Query<'a> {
    db: &'a Db,
    name: Name,
    stages: Vec<Document>,
    index: Option<&'static str>,
}

impl Db {
    pub(crate) fn query(&self, name: Name, filter: Document) -> Query<'_> {
        self.pipeline(name, doc! { "$match": filter })
    }

    pub(super) fn pipeline(&self, name: Name, first_stage: Document) -> Query<'_> {
        Query { db: self, name, stages: vec![first_stage], index: None }
    }

    pub(crate) async fn by_id(&self, name: Name, id: impl Into<Bson>) -> Result<Option<Document>> {
        Ok(self.query(name, doc! { "_id": id.into() }).all().await?.pop())
    }

    /// Builds a single query that runs `stages` once for each of `values`, on the documents whose `field` has
    /// that value.
    pub(crate) fn for_each(
        &self,
        name: Name,
        field: &str,
        values: Vec<String>,
        stages: Vec<Document>,
    ) -> Query<'_> {
        let lookup = doc! {
            "from": self.name(name), "localField": "value", "foreignField": field, "pipeline": stages, "as": "found",
        };
        // The pipeline needs one input document, whose content is irrelevant.
        self.query(Name::Control, doc! {})
            .limit(1)
            .then(doc! { "$replaceWith": { "value": { "$literal": values } } })
            .then(doc! { "$unwind": "$value" })
            .then(doc! { "$lookup": lookup })
            .then(doc! { "$unwind": "$found" })
            .then(doc! { "$replaceWith": "$found" })
    }
}

impl Query<'_> {
    /// Sets an index hint, so that the query plan doesn't depend on the data that the server saw first.
    pub(crate) fn index(self, index: &'static str) -> Self {
        Self { index: Some(index), ..self }
    }

    pub(crate) fn then(mut self, stage: Document) -> Self {
        self.stages.push(stage);
        self
    }

    pub(crate) fn sort(self, order: Document) -> Self {
        self.then(doc! { "$sort": order })
    }

    /// Limits the number of results. The server rejects `$limit: 0`, so zero becomes a filter that matches
    /// nothing.
    pub(crate) fn limit(self, limit: impl TryInto<i64>) -> Self {
        match limit.try_into().unwrap_or(i64::MAX) {
            0 => self.then(doc! { "$match": { "$expr": false } }),
            limit => self.then(doc! { "$limit": limit }),
        }
    }

    pub(crate) async fn all(self) -> Result<Vec<Document>> {
        let Self { db, name, stages, index } = self;
        let collection = db.database.collection::<Document>(&db.name(name));
        let hint = index.map(|index| Hint::Name(index.to_owned()));
        let options = AggregateOptions::builder()
            .hint(hint)
            .batch_size(CURSOR_BATCH_SIZE)
            .max_time(SERVER_TIMEOUT)
            .build();
        db.send(|session| async move {
            let query = collection.aggregate(stages).with_options(options);
            match session {
                Some(mut session) => {
                    query.session(&mut *session).await?.stream(&mut session).try_collect().await
                }
                None => query.await?.try_collect().await,
            }
        })
        .await
    }

    /// Runs the query and returns only the ids of the documents.
    pub(crate) async fn ids(self) -> Result<Vec<Bson>> {
        let found = self.then(doc! { "$project": { "_id": 1 } }).all().await?;
        Ok(found.into_iter().filter_map(|mut found| found.remove("_id")).collect())
    }

    pub(crate) async fn count(self) -> Result<u64> {
        let counted = self.then(doc! { "$count": "n" }).all().await?;
        Ok(counted.first().and_then(|counted| super::number(counted.get("n")?)).map_or(0, i64::unsigned_abs))
    }

    pub(crate) async fn exists(self) -> Result<bool> {
        Ok(self.limit(1).count().await? > 0)
    }
}
