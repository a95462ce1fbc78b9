//! Asks the servers what they are, and what time it is.
//!
//! Each router of a sharded cluster has its own clock, and its own idea of the latest write. Both are therefore read from
//! the shard that has the outbox.

use super::{Db, NAMESPACE_NOT_FOUND, Name, Result, Time, code_of};
use mongodb::bson::{Document, doc};
use outbox_core::{StoreError, StoreErrorKind, spi::test_time};

impl Db {
    /// Runs the `hello` command, which returns the clock and the state of the primary or of a router.
    pub(crate) async fn hello(&self) -> Result<Document> {
        let hello = self.outside().command(doc! { "hello": 1 }).await?;
        self.is_sharded.get_or_init(|| hello.get_str("msg").is_ok_and(|kind| kind == "isdbgrid"));
        Ok(hello)
    }

    /// Whether the database is in a sharded cluster. Only the first call sends a request.
    pub(crate) async fn is_sharded(&self) -> Result<bool> {
        if self.is_sharded.get().is_none() {
            self.hello().await?;
        }
        Ok(self.is_sharded.get() == Some(&true))
    }

    /// Returns the time of a test's clock or of the primary that has the outbox. The result
    /// has millisecond precision, like all stored times.
    pub(crate) async fn clock(&self) -> Result<Time> {
        Ok(self.clock_and_shards(Name::Control).await?.0)
    }

    /// Like [`clock`](Self::clock), and also returns the shards that have a collection. There are none in a replica set,
    /// or on the clock of a test.
    pub(crate) async fn clock_and_shards(&self, name: Name) -> Result<(Time, Vec<String>)> {
        let of_test = test_time();
        let parts = if of_test.is_none() && self.is_sharded().await? {
            self.parts_of(name).await?
        } else {
            Vec::new()
        };
        let time_in = |response: &Document| Some(response.get_datetime("localTime").ok()?.timestamp_millis());
        let millis = match (of_test, parts.first()) {
            (Some(now), _) => Some(now.timestamp_millis()),
            (None, Some(part)) => time_in(part),
            (None, None) => time_in(&self.hello().await?),
        };
        let now = millis.and_then(Time::from_timestamp_millis);
        let now =
            now.ok_or_else(|| StoreError::new(StoreErrorKind::Other, "MongoDB didn't return its time"))?;
        Ok((now, parts.iter().map(|part| part.get_str("shard").unwrap_or_default().to_owned()).collect()))
    }

    /// Returns a document from each shard that has a part of a collection.
    async fn parts_of(&self, name: Name) -> Result<Vec<Document>> {
        match self.outside().pipeline(name, doc! { "$collStats": {} }).all().await {
            Err(error) if code_of(&error) == Some(NAMESPACE_NOT_FOUND) => Ok(Vec::new()),
            parts => parts,
        }
    }
}
