//! Checks that the server's connection limits suffice for the live relays and their applications.

use super::{CheckResult, Finding, SqlDoctorContext};
use crate::{
    connection::{ConnectionDemand, STATE_KEEPS_POOL, STATE_REMEDY, STATE_SHARES, Sharing},
    sql::limits::LimitsSql,
    store::control::connections::find_shortage,
};

pub(super) async fn limits(cx: &SqlDoctorContext<'_>, sql: &LimitsSql) -> CheckResult {
    let (live, shortage) = find_shortage(cx.store, sql).await?;
    let demands = || live.values().flatten();
    let mut findings = Vec::new();
    if let Some(shortage) = shortage {
        let sharing = if demands().all(|demand| demand.yields_to(&shortage)) {
            shortage.sharing
        } else {
            Sharing::Nothing
        };
        let mut what = vec![shortage.to_string()];
        what.extend(demands().any(|demand| demand.state_has_own_pool).then(|| STATE_KEEPS_POOL.to_owned()));
        let mut fix = vec!["raise the limit, make the pools smaller, or run fewer processes".to_owned()];
        let smallest = demands()
            .filter(|demand| demand.yields_to(&shortage))
            .min_by_key(|demand| demand.application.connections);
        fix.extend(smallest.map(ConnectionDemand::advice_on_concurrency));
        findings.push(Finding::warning(
            "connection-limit",
            what.join("; "),
            sharing.consequence(),
            fix.join("; "),
        ));
    }
    let pinned: Vec<_> =
        live.iter().filter_map(|(relay, demand)| demand.as_ref()?.state_shares.then_some(&**relay)).collect();
    if !pinned.is_empty() {
        let what = format!("handlers of these relays use the application's pool: {}", pinned.join(", "));
        findings.push(Finding::warning("state-shares-pool", what, STATE_SHARES, STATE_REMEDY.to_owned()));
    }
    Ok(findings)
}
