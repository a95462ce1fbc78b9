//! The servers of a run: a replica set, or a sharded cluster in which that set has the outbox.

use crate::{
    Result,
    members::{self, Member, hosts},
};
use outbox_mongodb::mongodb::{Database, bson::doc};

pub(crate) const SHARDS: [&str; 2] = ["bench", "other"];

pub(crate) struct Servers {
    pub(crate) url: String,
    /// The members that have the outbox.
    pub(crate) members: Vec<Member>,
    pub(crate) routers: Vec<Member>,
    _others: Vec<Vec<Member>>,
}

impl Servers {
    pub(crate) async fn start(count: usize, is_sharded: bool) -> Result<Self> {
        let role: &[_] =
            if is_sharded { &["--shardsvr", "--setParameter", "orphanCleanupDelaySecs=1"] } else { &[] };
        let members = members::start(SHARDS[0], count, role).await?;
        if !is_sharded {
            let url = format!("mongodb://{}/?replicaSet={}", hosts(&members), SHARDS[0]);
            return Ok(Self { url, members, routers: Vec::new(), _others: Vec::new() });
        }
        let other = members::start(SHARDS[1], 1, role).await?;
        let config = members::start("config", 1, &["--configsvr"]).await?;
        let router = || Member::start("mongos", &["--configdb", &format!("config/{}", hosts(&config))]);
        let routers = vec![router()?, router()?];
        for (name, shard) in SHARDS.iter().zip([&members, &other]) {
            routers[0].command(doc! { "addShard": format!("{name}/{}", hosts(shard)) }).await?;
        }
        let url = format!("mongodb://{}/?appName=bench", hosts(&routers));
        Ok(Self { url, members, routers, _others: vec![other, config] })
    }

    /// Creates a collection of the application, which a cluster spreads over both shards.
    pub(crate) async fn create(&self, db: &Database, name: &str) -> Result {
        let Some(router) = self.routers.first() else { return Ok(db.create_collection(name).await?) };
        router.command(doc! { "enableSharding": db.name(), "primaryShard": SHARDS[0] }).await?;
        router
            .command(doc! { "shardCollection": format!("{}.{name}", db.name()), "key": { "_id": "hashed" } })
            .await
            .map(drop)
    }
}
