//! Checks the handlers of the registry.

use super::{Context, Finding, OutboxTools, Subject};
use crate::operate::Absence;

pub(super) fn missing(cx: &Context<'_, impl OutboxTools>, absences: &[Absence<'_>]) -> Vec<Finding> {
    let finding = |absence: &Absence<'_>| {
        let finding = if absence.is_lasting() { Finding::error } else { Finding::warning };
        finding(
            "handler-missing",
            absence.to_string(),
            "they are kept until it runs or is retired; this is normal only during a deploy",
            absence.fix(|arguments| cx.store.command(arguments)),
        )
        .about(Subject { event: absence.event.clone(), ..Subject::default() })
        .with_count(absence.waiting, absence.handler.is_complete(), None)
    };
    absences.iter().map(finding).collect()
}
