//! Reports the stored occurrences of schedules that no live relay declares, schedules that a missing handler stops, and
//! missed occurrences that weren't made up.

use super::{CheckResult, Context, Finding, OutboxTools, text::time};
use crate::{
    operate::{
        BlockedSchedule, UndeclaredOccurrence, blocked_schedules, overdue_schedules, undeclared_occurrences,
    },
    store::{Cursor, DroppedOccurrences},
};
use chrono::{DateTime, Utc};

pub(super) async fn check(cx: &Context<'_, impl OutboxTools>) -> CheckResult {
    let cursors = cx.store.schedule_cursors().await?;
    let control = cx.store.control().await?;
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
    let stopped = |blocked: BlockedSchedule| {
        let why = "it has `without_overlap`, or makes up for missed occurrences, so none of its handlers runs until that row is finished";
        let fix = blocked.fix(|arguments| cx.store.command(arguments));
        Finding::error("schedule-blocked", blocked.to_string(), why, fix).about(vec![blocked.row])
    };
    let blocked = blocked_schedules(cx.store, overdue_schedules(&cursors, control.at), &control).await?;
    let missed: Vec<_> =
        cursors.iter().filter_map(|(name, cursor)| missed(name, cursor, control.at)).collect();
    let undeclared = undeclared_occurrences(cx.store, cursors, &control).await?;
    Ok(blocked.into_iter().map(stopped).chain(undeclared.into_iter().map(finding)).chain(missed).collect())
}

fn missed(schedule: &str, cursor: &str, now: DateTime<Utc>) -> Option<Finding> {
    let dropped = serde_json::from_str::<Cursor>(cursor).ok()?.dropped?;
    let DroppedOccurrences { first, last, count, .. } =
        Some(dropped).filter(|dropped| dropped.is_recent(now))?;
    let more = if count >= DroppedOccurrences::MAX_COUNTED { "at least " } else { "" };
    let (first, last, limit) = (time(first), time(last), DroppedOccurrences::LIMIT);
    Some(Finding::warning(
        "schedule-missed",
        format!(
            "the schedule {schedule} has skipped {more}{count} of its occurrences between {first} and {last}, because it makes up only for the newest {limit}"
        ),
        "their handlers haven't run, and won't",
        "if their work is still needed, append those events yourself; this warning ends after a week"
            .to_owned(),
    ))
}
