//! The brokers, and a PostgreSQL that can fail over.

use crate::own_server::OwnServer;
use outbox_benches::proxy::{Proxy, address};
use sea_orm::{ConnectionTrait, Database, Statement};
use std::time::Duration;
use tokio::{task::block_in_place, time::sleep};

/// A primary and its synchronous standby.
pub(crate) struct Pair {
    primary: OwnServer,
    standby: OwnServer,
}

impl Pair {
    pub(crate) async fn start() -> Self {
        let primary = block_in_place(|| OwnServer::start("postgres"));
        // The script starts it without that.
        run(&primary, "ALTER DATABASE postgres SET synchronous_commit = on").await;
        // A new standby needs the log since it was cloned.
        run(&primary, "ALTER SYSTEM SET wal_keep_size = '1GB'").await;
        let standby = follow(&primary).await;
        Self { primary, standby }
    }

    pub(crate) fn url(&self) -> &str {
        &self.primary.url
    }

    /// Crashes the primary. Clients reach the standby while it is still read-only, and then it is promoted.
    pub(crate) async fn fail_over(&mut self, proxy: &Proxy) {
        block_in_place(|| self.primary.stop());
        proxy.move_to(&self.standby.url);
        sleep(Duration::from_secs(fastrand::u64(1..10))).await;
        set_standbys(&self.standby, "").await;
        run(&self.standby, "SELECT pg_promote()").await;
        let standby = follow(&self.standby).await;
        self.primary = std::mem::replace(&mut self.standby, standby);
    }
}

/// Starts a standby, and returns when each commit waits for it.
async fn follow(primary: &OwnServer) -> OwnServer {
    let mut standby =
        block_in_place(|| OwnServer::start_with("postgres", vec![("OWN_PRIMARY", primary.url.clone())]));
    // It has the logins of its primary.
    standby.url = primary.url.replace(address(&primary.url), address(&standby.url));
    set_standbys(primary, "*").await;
    while !run(primary, "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'")
        .await
    {
        sleep(Duration::from_millis(100)).await;
    }
    standby
}

async fn set_standbys(server: &OwnServer, names: &str) {
    run(server, &format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'")).await;
    run(server, "SELECT pg_reload_conf()").await;
}

/// Returns whether the statement has rows.
async fn run(server: &OwnServer, sql: &str) -> bool {
    let db = Database::connect(&server.url).await.expect("a connection");
    let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await.expect(sql);
    db.close().await.expect("an end");
    !rows.is_empty()
}

pub(crate) struct Servers {
    /// `None` if the database was given.
    pub(crate) pair: Option<Pair>,
    pub(crate) nats: OwnServer,
    pub(crate) kafka: OwnServer,
}

impl Servers {
    pub(crate) async fn start(with_database: bool) -> Self {
        let pair = if with_database { Some(Pair::start().await) } else { None };
        block_in_place(|| Self { pair, nats: OwnServer::start("nats"), kafka: OwnServer::start("kafka") })
    }
}
