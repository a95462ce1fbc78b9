//! `outbox publish-again`.

use super::{Context, operator_name};
use crate::{
    args,
    failure::{Exit, Failure},
    json,
    table::{count, event_suffix, instant},
};
use outbox_core::operate::{OperateError, PublishAgain};
use serde_json::json;

pub(super) async fn run(context: &mut Context<'_>, args: &args::PublishAgain) -> Result<Exit, Failure> {
    let by = operator_name(args.operator.by.as_deref())?;
    let reason = args.operator.reason.as_deref();
    let publication = &*args.publication;
    let until = args.until.map(|until| until.0);
    let request = PublishAgain {
        event: args.event.as_deref(),
        until,
        limit: args.limit,
        dry_run: true,
        ..PublishAgain::new(publication, args.since.0)
    };
    let range = format!(
        "those{} that were published from {} to {}",
        event_suffix(request.event),
        instant(request.since),
        until.map_or_else(|| "now".to_owned(), instant)
    );
    let json = |n: u64, dry_run: bool| json!({ "dry_run": dry_run, "count": n, "since": json::time(args.since.0), "until": until.map(json::time) });
    if args.dry_run || !args.yes {
        let n = context.target.store.publish_again(&request, &by, reason).await?;
        if args.dry_run || n == 0 {
            let left_out = request.count(&*context.target.store, &by).await?.left_out;
            let named = if left_out.count == 0 { String::new() } else { format!("; left out: {left_out}") };
            let text = || format!("{publication} would publish {} again: {range}{named}", count(n, "event"));
            context.print(text, || json(n, true));
            if args.dry_run || left_out.count == 0 {
                return Ok(Exit::Success);
            }
            return Err(OperateError::LeftOut { events: 0, left_out }.into());
        }
        context.console.confirm(&format!(
            "{publication} will publish {} in {} again: {range}. Consumers ignore those that they still have, by default for 7 days.",
            count(n, "event"),
            context.target.url
        ))?;
    }
    let request = PublishAgain { dry_run: false, ..request };
    let n = context.target.store.publish_again(&request, &by, reason).await?;
    let text = || format!("{publication} publishes {} again: {range}", count(n, "event"));
    context.print(text, || json(n, false));
    Ok(Exit::Success)
}
