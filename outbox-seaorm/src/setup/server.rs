//! Detects servers that speak the protocol of a supported database, but lock differently, and SQLite without a temporary folder.

use super::{CheckTarget, Impact, SetupProblem, SetupResult};
use crate::sql::{
    setup::{CLUSTER, VERSION},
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

pub(crate) async fn server_kind(target: &CheckTarget<'_, impl ConnectionTrait>) -> SetupResult {
    let backend = target.db.get_database_backend();
    if backend == DbBackend::Sqlite {
        return Ok(Vec::new());
    }
    let problem = |subject: &str, what, why, fix: &str| SetupProblem {
        code: "server-untested",
        subject: subject.to_lowercase(),
        impact: Impact::Risk,
        what,
        why,
        fix: fix.to_owned(),
    };
    let mut problems = Vec::new();
    for row in target.query(VERSION, "outbox").await? {
        let version: String = row.try_get_by_index(0)?;
        problems.extend(SERVERS.iter().filter(|(part, ..)| version.contains(part)).map(|(_, name, risk)| {
            let fix = "run the tests of this library against it, or use PostgreSQL, MariaDB or MySQL";
            problem(name, format!("the server is {name}"), *risk, fix)
        }));
    }
    if backend == DbBackend::MySql {
        let rows = target.query(CLUSTER, "outbox").await?;
        let variables: Vec<_> =
            rows.iter().map(QueryResult::try_get_many_by_index).collect::<Result<_, _>>()?;
        problems.extend(cluster(&variables).map(|kind| {
            let what = "the server is a node of a cluster that accepts several writers".to_owned();
            let fix = "connect all services and relays to the same node. The server can't show that, so then accept this risk";
            problem(kind, what, LOCAL_LOCKS, fix)
        }));
    }
    Ok(problems)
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

/// Finds connections to SQLite that can store temporary data neither in a file nor in memory.
pub(crate) async fn temporary_folder(db: &impl ConnectionTrait) -> SetupResult {
    let problem = || SetupProblem {
        code: "temporary-folder",
        subject: "database".to_owned(),
        impact: Impact::Warning,
        what: NO_FOLDER.to_owned(),
        why: "large writes on the application's pool fail",
        fix: REMEDY.to_owned(),
    };
    Ok(lacks_temporary_storage(db).await?.then(problem).into_iter().collect())
}
