//! Reads the server's connection limits and the demands of the live relays, and chooses the pools of a store from them.

use super::control_rows::{ControlRow, read_all};
use crate::{
    connection::{
        ConnectionBudget, ConnectionDemand, ConnectionLimit, ConnectionUsage, LimitScope, LiveDemands,
        OwnPools, Sharing, Shortage, login, open_connections,
    },
    sql::{
        access::{Access, access},
        control_kind::ControlKind,
        limits::LimitsSql,
        template::Params,
    },
    store::SeaOrmStore,
};
use outbox_core::spi::log;
use sea_orm::{ConnectionTrait, DbErr};
use serde::Deserialize;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// The timeout for the first connection of a relay's pool. sqlx retries while PostgreSQL has too many clients.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a relay's announcement that has its demand.
#[derive(Deserialize)]
struct AnnouncedDemand {
    connections: Option<ConnectionDemand>,
}

/// What a session reports about its server.
struct SessionLimits {
    limits: Vec<ConnectionLimit>,
    /// The database and the schemas in which the session finds tables.
    scope: Option<String>,
}

/// The demand that the relays of a store announce. `None` for SQLite and mocks.
pub(super) fn demand(store: &SeaOrmStore) -> Option<ConnectionDemand> {
    match store.db.own_pools().and_then(|pools| pools.budget.as_ref()) {
        Some(budget) => Some(budget.demand()),
        None => ConnectionDemand::of(store.connection()),
    }
}

/// The report that the relays of a store add to their heartbeats, as JSON.
pub(super) fn usage(store: &SeaOrmStore) -> Option<String> {
    let usage = match budget_of(store) {
        Some((pools, budget, _)) => budget.usage(pools.open_connections()),
        None => ConnectionUsage { open: open_connections(store.connection()), ..ConnectionUsage::default() },
    };
    store.db.is_server().then(|| serde_json::json!(usage).to_string())
}

fn budget_of(store: &SeaOrmStore) -> Option<(&OwnPools, &ConnectionBudget, &LimitsSql)> {
    let pools = store.db.own_pools().filter(|pools| pools.may_be_used())?;
    Some((pools, pools.budget.as_ref()?, store.dialect.limits.as_ref()?))
}

/// Decides whether a store uses its own pools or the application's. Needs no outbox tables, so it can run before the migration.
pub(in crate::store) async fn choose_pools(store: &SeaOrmStore) {
    let Some((pools, budget, sql)) = budget_of(store) else { return };
    let demand = budget.demand();
    // Later checks report a database that is unreachable. A server that is only compatible can lack the catalogue.
    let Ok(session) = read_limits(store, &pools.application, sql, &demand.login).await else { return };
    let counted = count_foreign_sessions(store, &pools.application, session.limits).await;
    // A new database has no tables yet, and so no relays.
    let tables = store.names.names();
    let control =
        access(&pools.application, tables.schema_name(), &tables.raw("outbox_control"), "value").await;
    if control.is_ok_and(|control| control == Access::Readable)
        && let Ok(rows) = read_all(store, &pools.application).await
    {
        follow_relays(store, &rows);
    }
    let sharing = budget.record_sessions(&counted);
    if sharing == Sharing::All {
        return;
    }
    pools.maintain();
    let refusal = match timeout(CONNECT_TIMEOUT, read_limits(store, &pools.relay, sql, &demand.login)).await {
        Ok(Ok(own)) if own.scope == session.scope => return budget.share_only(sharing),
        Ok(Ok(_)) => return abandon(pools, None),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {CONNECT_TIMEOUT:?}"),
    };
    if demand.is_default {
        budget.share_all(format!("the database refuses a further connection ({refusal})"));
    } else {
        abandon(pools, Some(&refusal));
    }
}

/// Counts the sessions again, because other applications come and go, and gives up pools or takes them back.
pub(in crate::store) async fn review_sharing(store: &SeaOrmStore) {
    let Some((_, budget, sql)) = budget_of(store) else { return };
    let Some(known) = budget.limits_to_review() else { return };
    let limits = match budget.sharing() {
        Sharing::Nothing => known,
        // An operator may have raised a limit.
        Sharing::Handlers => match read_limits(store, &store.db, sql, &budget.demand().login).await {
            Ok(session) => session.limits,
            Err(_) => return,
        },
        Sharing::All => return Box::pin(choose_pools(store)).await,
    };
    budget.share_only(budget.record_sessions(&count_foreign_sessions(store, &store.db, limits).await));
}

/// Adds to each limit its open sessions outside this process.
async fn count_foreign_sessions(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    limits: Vec<ConnectionLimit>,
) -> Vec<(ConnectionLimit, u32)> {
    let mut counted = Vec::new();
    let Some((pools, budget, sql)) = budget_of(store) else { return counted };
    for limit in limits {
        let open = count_sessions(store, db, sql, limit.scope).await.unwrap_or(0);
        counted.push((limit, open.saturating_sub(budget.usage(pools.open_connections()).open)));
    }
    counted
}

/// Whether the store's handlers use the application's pool until the server has capacity.
#[cfg(feature = "postgres")]
pub(crate) fn is_sharing(store: &SeaOrmStore) -> bool {
    budget_of(store).is_some_and(|(_, budget, _)| budget.sharing() > Sharing::Nothing)
}

/// Falls back to the application's pool permanently.
pub(in crate::store) fn abandon(pools: &OwnPools, error: Option<&str>) {
    log!(
        warn,
        error,
        "a new connection doesn't reach the outbox tables, so the relay shares the application's pool; if that is intended, use \
         `StartOptions::shared_pool`"
    );
    pools.abandon();
}

/// Passes the live relays in these rows of `outbox_control` to the store's budget.
pub(super) fn follow_relays(store: &SeaOrmStore, rows: &[ControlRow]) {
    let Some(budget) = store.db.own_pools().and_then(|pools| pools.budget.as_ref()) else { return };
    let outbox = store.names.names().outbox_table();
    if !budget.knows_relays(&outbox, relay_rows(rows).map(|row| &row.name)) {
        budget.record_relays(outbox, live_demands(rows));
    }
    budget.record_usage(live_usage(rows));
}

/// Removes a stopped relay from the store's budget and pools.
pub(in crate::store) async fn release(store: &SeaOrmStore, relay: &str) {
    let Some(pools) = store.db.own_pools() else { return };
    pools.budget.iter().for_each(|budget| budget.forget_relays(&store.names.names().outbox_table()));
    pools.remove_relay(relay).await;
}

fn relay_rows(rows: &[ControlRow]) -> impl Iterator<Item = &ControlRow> + Clone {
    rows.iter().filter(|row| row.kind == ControlKind::Relay)
}

fn live_demands(rows: &[ControlRow]) -> LiveDemands {
    let demand =
        |row: &ControlRow| serde_json::from_str::<AnnouncedDemand>(row.value.as_ref()?).ok()?.connections;
    relay_rows(rows).map(|row| (row.name.clone(), demand(row))).collect()
}

/// The reports are in the column `reason`, because the value of an announcement is cached, and never changes.
fn live_usage(rows: &[ControlRow]) -> BTreeMap<String, ConnectionUsage> {
    relay_rows(rows)
        .filter_map(|row| Some((row.name.clone(), serde_json::from_str(row.reason.as_ref()?).ok()?)))
        .collect()
}

/// Returns the demands of the live relays, and a limit that they and their applications can exceed. A relay that announces no
/// demand counts like the first one that does.
pub(crate) async fn find_shortage(
    store: &SeaOrmStore,
    sql: &LimitsSql,
) -> Result<(LiveDemands, Option<Shortage>), DbErr> {
    let rows = read_all(store, &store.db).await?;
    let (live, usage) = (live_demands(&rows), live_usage(&rows));
    let Some(sample) = live.values().flatten().next() else { return Ok((live, None)) };
    let demands: Vec<_> = live
        .iter()
        .map(|(relay, demand)| demand.clone().unwrap_or_else(|| sample.replicated_as(relay)))
        .collect();
    let logins: BTreeMap<_, _> = demands.iter().map(|demand| (&demand.login, demand)).collect();
    for (name, demand) in logins {
        let mut limits = read_limits(store, &store.db, sql, name).await?.limits;
        if !sql.reads_any_login && login(store.connection()).as_ref() != Some(name) {
            limits.retain(|limit| limit.scope != LimitScope::Login);
            limits.extend(demand.login_limit.map(|allowed| ConnectionLimit {
                scope: LimitScope::Login,
                allowed,
                other_clients: 0,
            }));
        }
        for limit in &mut limits {
            let relays = live
                .keys()
                .zip(&demands)
                .filter(|(_, other)| !other.added.is_empty() && other.counts_for(demand, limit.scope));
            let counts =
                relays.filter_map(|(relay, _)| Some(usage.get(relay)?.other_clients[limit.scope as usize]));
            // A relay that started together with others has counted their sessions too.
            limit.other_clients = counts.min().unwrap_or(0);
        }
        if let Some(shortage) = Shortage::find(&limits, demand, &demands) {
            return Ok((live, Some(shortage)));
        }
    }
    Ok((live, None))
}

async fn read_limits(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    sql: &LimitsSql,
    login: &str,
) -> Result<SessionLimits, DbErr> {
    let row = db.query_one_raw(store.statement(sql.limits, &Params::default().with("login", login))).await?;
    let row = row.ok_or_else(|| DbErr::RecordNotFound("the connection limits".to_owned()))?;
    let mut limits = Vec::new();
    for (scope, column) in [
        (LimitScope::Server, "server_limit"),
        (LimitScope::Database, "database_limit"),
        (LimitScope::Login, "login_limit"),
    ] {
        let allowed = row.try_get::<Option<i64>>("", column)?.and_then(|allowed| u32::try_from(allowed).ok());
        limits.extend(allowed.map(|allowed| ConnectionLimit { scope, allowed, other_clients: 0 }));
    }
    Ok(SessionLimits { limits, scope: row.try_get("", "scope")? })
}

/// Counts the open sessions that a limit applies to. Returns `None` if the login can't.
async fn count_sessions(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    sql: &LimitsSql,
    scope: LimitScope,
) -> Option<u32> {
    let count = match scope {
        LimitScope::Server => sql.server_sessions,
        LimitScope::Database => sql.database_sessions?,
        LimitScope::Login => sql.login_sessions,
    };
    let row = db.query_one_raw(store.statement(count, &Params::default())).await.ok()??;
    row.try_get_by_index::<String>(1).ok()?.parse().ok()
}
