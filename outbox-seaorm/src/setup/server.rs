//! Detects servers that speak the protocol of a supported database, but lock differently, and settings with which statements fail.

use super::{CheckTarget, SetupResult, risk};
use crate::sql::{
    setup::{CLUSTER, SAFE_UPDATES, VERSION},
    temporary_files::{NO_FOLDER, REMEDY, lacks_temporary_storage},
};
use sea_orm::{ConnectionTrait, DbBackend, QueryResult};

const OTHER_LOCKS: &str = "the order of a key and the single commit of a `Tx` handler aren't tested there: both rely on its \
    row locks and ids";
const LOCAL_LOCKS: &str = "the order of a key holds only while one node takes all writes: row locks aren't shared between \
    nodes, and two relays can run an event at once";
const NO_LOCK: &str = "two relays can claim one event, and the order of a key isn't certain: by its documentation, \
    a read that skips locked rows takes no lock";
const CACHED_IDS: &str =
    "the order of a key isn't certain: by its documentation, ids don't follow the order of commits";

/// Untested servers, each with a substring of `version()`, the product's name and the risk.
const SERVERS: [(&str, &str, &str); 4] = [
    ("CockroachDB", "CockroachDB", OTHER_LOCKS),
    ("-YB-", "YugabyteDB", CACHED_IDS),
    ("TiDB", "TiDB", NO_LOCK),
    ("Vitess", "Vitess", OTHER_LOCKS),
];

pub(super) async fn server_kind(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let mut risks = Vec::new();
    for row in target.query(VERSION, "outbox").await? {
        let version: String = row.try_get_by_index(0)?;
        risks.extend(SERVERS.iter().filter(|(part, ..)| version.contains(part)).map(|(_, name, why)| {
            let fix = "run the tests of this library against it, or use PostgreSQL, MariaDB or MySQL";
            risk("server-untested", &name.to_lowercase(), &format!("the server is {name}"), why, fix)
        }));
    }
    if target.db.get_database_backend() == DbBackend::MySql {
        let rows = target.query(CLUSTER, "outbox").await?;
        let variables: Vec<_> =
            rows.iter().map(QueryResult::try_get_many_by_index).collect::<Result<_, _>>()?;
        risks.extend(cluster(&variables).map(|kind| {
            let what = "the server is a node of a cluster that accepts several writers";
            let fix = "connect all services and relays to the same node. The server can't show that, so then accept this risk";
            risk("server-untested", kind, what, LOCAL_LOCKS, fix)
        }));
    }
    Ok(risks)
}

/// Names the kind of cluster with several writers that the variables of a MySQL server show.
fn cluster(variables: &[(String, String)]) -> Option<&'static str> {
    let value = |name| variables.iter().find(|(other, _)| other == name).map(|(_, value)| &**value);
    // A package's settings can name the provider on a server that doesn't replicate.
    if value("wsrep_on") != Some("OFF") && !matches!(value("wsrep_provider"), None | Some("" | "none")) {
        return Some("galera");
    }
    (value("group_replication_single_primary_mode") == Some("OFF")).then_some("group-replication")
}

/// Finds the mode of MySQL that rejects each change whose plan scans a table, even the list of its own values.
pub(super) async fn safe_updates(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let why = "the server rejects the statement that records a handler's failure";
    let fix = "run `SET GLOBAL sql_safe_updates = 0`, and remove it from the settings of the server and of your connections";
    let found = || risk("safe-updates", "database", "the connection has `sql_safe_updates`", why, fix);
    Ok(Vec::from_iter(target.finds(SAFE_UPDATES).await?.then(found)))
}

/// Finds connections to SQLite that can store temporary data neither in a file nor in memory. It needs the application's pool.
pub(crate) async fn temporary_folder(db: &impl ConnectionTrait) -> SetupResult {
    let why = "large writes on the application's pool fail";
    let found = || risk("temporary-folder", "database", NO_FOLDER, why, REMEDY).warning();
    Ok(Vec::from_iter(lacks_temporary_storage(db).await?.then(found)))
}
