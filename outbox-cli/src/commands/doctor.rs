//! `outbox doctor`.

use super::Context;
use crate::{
    args::Doctor,
    failure::{Exit, Failure},
    json,
    table::{cell, count, short},
};
use outbox_core::doctor::{Diagnosis, DoctorOptions, Finding};

/// The maximum number of findings to print individually. Above it, findings are grouped by kind.
const MAX_UNGROUPED_FINDINGS: usize = 5;

/// The maximum number of findings in a group that get a one-line summary, after the most severe finding.
const MAX_SUMMARY_LINES: usize = 3;

pub(super) async fn run(context: &mut Context<'_>, args: &Doctor) -> Result<Exit, Failure> {
    let mut options = DoctorOptions::default();
    options.retention = args.retention.0;
    options.long_transaction = args.long_transaction.0;
    options.late = args.late.0;
    let diagnosis = context.target.store.examine(&options).await?;
    context.print(|| text(&diagnosis, args.all), || json::diagnosis(&diagnosis));
    Ok(if diagnosis.findings.is_empty() { Exit::Success } else { Exit::Refused })
}

/// Formats a group of findings: the most severe in full, and a summary of the others.
fn group(findings: &[&Finding]) -> String {
    let [worst, others @ ..] = findings else { return String::new() };
    let mut lines = vec![
        format!("{}[{}]: {}", worst.severity, worst.code, cell(&worst.what)),
        format!("  impact: {}", worst.why),
        format!("  fix:    {}", cell(&worst.fix)),
    ];
    let (named, rest) = others.split_at(others.len().min(MAX_SUMMARY_LINES));
    lines.extend(named.iter().map(|other| format!("  also:   {}", short(&other.what, 200))));
    if !rest.is_empty() {
        lines.push(format!("  and {} more of this kind", rest.len()));
    }
    lines.join("\n") + "\n"
}

fn text(diagnosis: &Diagnosis, prints_all: bool) -> String {
    let groups = if prints_all || diagnosis.findings.len() <= MAX_UNGROUPED_FINDINGS {
        diagnosis.findings.iter().map(|finding| vec![finding]).collect()
    } else {
        diagnosis.groups()
    };
    let mut lines: Vec<_> = groups.iter().map(|findings| group(findings)).collect();
    for Finding { code, what, why, fix, .. } in &diagnosis.suggestions {
        lines.push(format!("suggestion[{code}]: {}\n  impact: {why}\n  fix:    {}\n", cell(what), cell(fix)));
    }
    for skipped in &diagnosis.skipped {
        lines.push(format!("not checked: {}: {}", skipped.what, cell(&skipped.why)));
    }
    lines.push(format!("checked: {}", diagnosis.checked.join(", ")));
    lines.push(match diagnosis.findings.len() {
        0 => "no problems found".to_owned(),
        n if n > groups.len() => format!("{n} problems found; add --all to print each with its fix"),
        n => format!("{} found", count(n as u64, "problem")),
    });
    lines.join("\n")
}
