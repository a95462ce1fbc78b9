//! Reports the problems of the setup that relays check too.

use super::{CheckResult, Diagnosis, Finding, SqlDoctorContext};
use crate::setup::{self, Impact, SetupProblem, SetupResult};
use outbox_core::OutboxTools;
use sea_orm::DbBackend;

/// Checks for an untested kind of database server, and for SQLite's temporary folder. Works without the outbox's tables.
pub(super) async fn check_server(cx: &SqlDoctorContext<'_>, diagnosis: &mut Diagnosis) {
    let target = cx.store.check_target();
    if cx.store.dialect.backend == DbBackend::Sqlite {
        diagnosis
            .add("the temporary folder", findings(cx, setup::temporary_folder(cx.store.connection()).await));
    } else {
        diagnosis.add("the kind of server", findings(cx, setup::server_kind(&target).await));
    }
}

pub(super) async fn check_tables(cx: &SqlDoctorContext<'_>, diagnosis: &mut Diagnosis) {
    let target = cx.store.check_target();
    let backend = cx.store.dialect.backend;
    if backend != DbBackend::Sqlite {
        diagnosis.add("the storage of the tables", findings(cx, setup::storage(&target).await));
    }
    if backend == DbBackend::Postgres {
        diagnosis.add("distributed tables", findings(cx, setup::citus(&target).await));
        diagnosis.add("the encoding", findings(cx, setup::encoding(&target).await));
        diagnosis.add("row-level security", findings(cx, setup::row_security(&target, true).await));
        diagnosis.add("the sequence of ids", findings(cx, setup::sequences(&target).await));
        diagnosis.add("the search path", findings(cx, setup::search_path(&target).await));
    }
}

fn findings(cx: &SqlDoctorContext<'_>, problems: SetupResult) -> CheckResult {
    let finding = |SetupProblem { code, impact, what, why, fix, .. }| {
        let fix: String = fix.replace("outbox migrate up", &cx.store.command("migrate up"));
        // A service may have accepted a risk.
        let finding = if impact >= Impact::Risk { Finding::warning } else { Finding::error };
        finding(code, what, why, fix)
    };
    Ok(problems?.into_iter().map(finding).collect())
}
