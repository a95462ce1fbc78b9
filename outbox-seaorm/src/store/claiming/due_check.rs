//! Checks in one request whether either table has a row that a claim or a recovery could find.
//!
//! Both look only at unfinished rows whose turn has come and that have no live lease. So the check reads the first such row of
//! each event type and kind, as they do. Of many event types, it first leaves out those that have no unfinished rows.

use super::claim_unordered::DUE_EVENTS;
use crate::{
    sql::{count_in_one_request, template::Param},
    store::SeaOrmStore,
};
use chrono::DateTime;
use outbox_core::{
    EventName,
    spi::{MANY_ROUTES, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbErr, Statement};

const STATES: [&str; 2] = [
    "ordered = 0 AND (lease_token IS NULL OR lease_expires_at <= :now)",
    "ordered = 1 AND (lease_token IS NULL OR lease_expires_at <= :now)",
];

pub(in crate::store) async fn may_have_due_rows(
    store: &SeaOrmStore,
    routes: &[EventName],
) -> Result<bool, DbErr> {
    let parts: Vec<_> = Table::ALL.into_iter().flat_map(|table| queries(&store.of(table), routes)).collect();
    if parts.is_empty() {
        return Ok(false);
    }
    if store.dialect.index_plans.is_some() {
        // A transaction for the planner settings would take three more requests.
        let parts: Vec<_> = parts.iter().map(Statement::to_string).collect();
        let sql = count_in_one_request(&parts.join(" UNION ALL "));
        return Ok(store.db.execute_unprepared(&sql).await?.rows_affected() != 1);
    }
    let sql = parts.iter().map(|part| &*part.sql).collect::<Vec<_>>().join(" UNION ALL ");
    let values = parts.into_iter().filter_map(|part| part.values).flatten();
    let rows =
        store.db.query_all_raw(Statement::from_sql_and_values(store.dialect.backend, sql, values)).await?;
    Ok(!rows.is_empty())
}

/// Returns the queries for those of the routes that belong to the store's table.
fn queries(store: &SeaOrmStore, routes: &[EventName]) -> Vec<Statement> {
    let is_own = |route: &&EventName| Table::of_events(std::slice::from_ref(route)) == store.names.table;
    let routes: Vec<_> = routes.iter().filter(is_own).cloned().collect();
    // With a WHERE clause, MariaDB would make the lookup first.
    let (guard, guard_end) = if routes.len() > MANY_ROUTES {
        ("CASE WHEN {may_wait r.event_type} THEN ", " END")
    } else {
        ("", "")
    };
    let query = |state| {
        let params = store.now().with("routes", crate::store::route_list(&routes));
        let params = params.with("since", store.dialect.time(DateTime::UNIX_EPOCH));
        let params = params.with("guard", Param::Sql(guard)).with("guard_end", Param::Sql(guard_end));
        store.statement(DUE_EVENTS, &params.with("state", Param::Each(state, vec![store.now()])))
    };
    if routes.is_empty() { Vec::new() } else { STATES.map(query).into() }
}
