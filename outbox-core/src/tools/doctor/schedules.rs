//! Reports the stored occurrences of schedules that no live relay declares.

use super::{CheckResult, Context, Finding, OutboxTools, text::time};
use crate::operate::{UndeclaredOccurrence, stored_cursors, undeclared_occurrences};

pub(super) async fn undeclared(cx: &Context<'_, impl OutboxTools>) -> CheckResult {
    let cursors = stored_cursors(cx.store).await?;
    let control = cx.store.control(cx.options.now).await?;
    let finding = |UndeclaredOccurrence { schedule, row, due }| {
        let skip = cx.store.command(&format!("skip {row} --reason '…'"));
        Finding::warning(
            "schedule-undeclared",
            format!("no live relay declares the schedule {schedule}, but its occurrence of {} is stored as row {row}", time(due)),
            "it is still delivered, so a removed schedule runs once more, and a renamed one runs twice",
            format!("if you removed or renamed the schedule, run `{skip}`; otherwise start the program that has it"),
        )
        .about(vec![row])
    };
    Ok(undeclared_occurrences(cx.store, cursors, &control).await?.into_iter().map(finding).collect())
}
