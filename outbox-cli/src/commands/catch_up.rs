//! `outbox catch-up`.

use super::{Context, operator_name};
use crate::{
    args,
    failure::{Exit, Failure},
    json,
    table::{cell, count, event_suffix, instant, time},
};
use outbox_core::{
    operate::{CatchUp, CatchUpReport},
    spi::key_list,
};

pub(super) async fn run(context: &mut Context<'_>, args: &args::CatchUp) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    let handler = &*args.handler;
    let mut request = CatchUp::new(handler, args.since.0);
    request.event = args.event.as_deref();
    request.only_unhandled = args.unhandled;
    request.repeat = args.repeat;
    request.dry_run = true;
    request.header = args.header.as_ref();
    request.until = args.until.map(|until| until.0);
    if request.until.is_some_and(|until| until < request.since) {
        return Err(Failure::usage(
            "--until is before --since, so no event is selected; choose an earlier --since",
        ));
    }
    if args.dry_run || !args.yes {
        let counted = context.target.store.catch_up(&request, &by, reason).await?;
        if args.dry_run || counted.events == 0 {
            context
                .print(|| summary(args, "would get", &counted), || json::catch_up(&counted, &request, true));
            return if args.dry_run { Ok(Exit::Success) } else { check(&counted) };
        }
        counted.check(&request)?;
        context.console.confirm(&format!(
            "In {}, {}\nIf you interrupt it, a relay finishes it.",
            context.target.url,
            summary(args, "will get", &counted)
        ))?;
    }
    request.dry_run = false;
    let report = context.target.store.catch_up(&request, &by, reason).await?;
    context.print(|| summary(args, "gets", &report), || json::catch_up(&report, &request, false));
    check(&report)
}

fn summary(args: &args::CatchUp, verb: &str, report: &CatchUpReport) -> String {
    let reach = match report.oldest {
        Some(at) => {
            format!("; the oldest was dispatched at {} UTC, and earlier ones may have been purged", time(at))
        }
        None if report.events == 0 && report.is_complete() => {
            format!(
                "; none of its events {} is kept",
                if args.until.is_some() { "of that period" } else { "since then" }
            )
        }
        None => String::new(),
    };
    let left_out = match report.left_out.count {
        0 => String::new(),
        _ => format!("; left out: {}", report.left_out),
    };
    let handler = &args.handler;
    let since = instant(args.since.0);
    let header = args.header.as_ref().map_or_default(|header| format!(" with {}", cell(header.as_str())));
    let until = args.until.map_or_default(|until| format!(" until {}", instant(until.0)));
    format!(
        "{handler} {verb} {}{}{header} since {since}{until}{reach}{left_out}{}",
        count(report.events, "event"),
        event_suffix(args.event.as_deref()),
        remarks(args, report)
    )
}

/// Returns a line for each reason why the handler can get events twice or out of order.
fn remarks(args: &args::CatchUp, report: &CatchUpReport) -> String {
    let mut lines = vec![String::new()];
    lines.extend((report.events > 0).then(|| report.repeats.describe("--until")));
    if report.repeats.are_possible() {
        let condition = if args.repeat { "It" } else { "The catch-up needs `--repeat`. The handler then" };
        lines.push(format!(
            "{condition} runs again for those that it has already handled, which repeats their effects, also with `Tx`."
        ));
    }
    lines.extend(report.calls.lines());
    if !report.newer_keys.is_empty() {
        let keys = key_list(&report.newer_keys);
        lines.push(format!(
            "These keys have newer events, which the handler gets or has had before the selected ones: {keys}"
        ));
    }
    if !report.waiting_keys.is_empty() {
        let keys = key_list(&report.waiting_keys);
        lines.push(format!("The catch-up is refused while these keys have waiting deliveries or unfinished earlier events, which it would reorder: {keys}"));
    }
    lines.join("\n")
}

fn check(report: &CatchUpReport) -> Result<Exit, Failure> {
    check_keys(&report.busy_keys)?;
    if report.is_complete() {
        return Ok(Exit::Success);
    }
    Err(Failure::refused(format!(
        "{} left out, although still kept; `outbox show ID` shows each, and docs/independent.md explains the reasons",
        count(report.left_out.count, "event")
    )))
}

fn check_keys(busy: &[String]) -> Result<(), Failure> {
    if busy.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "events of {} are missing, because relays were handling them for a minute: {}; relays keep trying, and `outbox doctor` reports it until they succeed",
        count(busy.len() as u64, "ordering key"),
        key_list(busy)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_stayed_busy_fail_the_command() {
        assert!(check_keys(&[]).is_ok());
        let failure = check_keys(&["order/7".to_owned()]).unwrap_err();
        assert_eq!(failure.exit(), Exit::Refused);
        assert!(failure.to_string().contains("order/7; relays keep trying"), "{failure}");
    }
}
