//! Reports the risks that starts and relays check too.

use super::{CheckResult, Diagnosis, Finding, SqlDoctorContext};
use crate::setup::{self, CONSEQUENCE, Check, SetupResult};
use outbox_core::{OutboxTools, RiskSeverity};
use sea_orm::DbBackend;

/// Without the outbox's tables, it checks only the server.
pub(super) async fn check(cx: &SqlDoctorContext<'_>, has_tables: bool, diagnosis: &mut Diagnosis) {
    let (target, backend) = (cx.store.check_target(), cx.store.dialect.backend);
    for (check, what) in setup::checks(backend) {
        if has_tables || check == Check::Server {
            diagnosis.add(what, findings(cx, Box::pin(check.run(&target, true)).await).await);
        }
    }
    if backend == DbBackend::Sqlite {
        let risks = setup::temporary_folder(cx.store.connection()).await;
        diagnosis.add("the temporary folder", findings(cx, risks).await);
    } else if backend == DbBackend::Postgres && has_tables {
        let risks = setup::ids(&target).await.map(|ids| ids.behind);
        diagnosis.add("the sequence of ids", findings(cx, risks).await);
    }
}

async fn findings(cx: &SqlDoctorContext<'_>, risks: SetupResult) -> CheckResult {
    let mut findings = Vec::new();
    for risk in risks? {
        // Any other risk is a warning, because a service may have accepted it.
        let is_error = risk.severity() == RiskSeverity::Fatal
            || setup::hides_all_events(&cx.store.check_target(), &risk).await?;
        let finding = if is_error { Finding::error } else { Finding::warning };
        let (what, why) = risk.problem().rsplit_once(CONSEQUENCE).unwrap_or((risk.problem(), ""));
        let fix = risk.fix().replace("outbox migrate up", &cx.store.command("migrate up"));
        findings.push(finding(risk.code(), what.to_owned(), why, fix));
    }
    Ok(findings)
}
