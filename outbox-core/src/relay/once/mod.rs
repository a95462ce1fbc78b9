//! Calls handlers with a part that mustn't repeat: a `Step`, or the whole body of a handler with `AtMostOnce`.
//!
//! Both have one record for each message. It is committed before the call begins, and prevents every further call:
//!
//! ```text
//! no record    --a call is about to begin-->                        in doubt
//! in doubt     --`not_sent`, or `None` after the settling time-->   no record
//! in doubt     --a replay of its dead letter, if nothing can ask--> no record
//! in doubt     --the call or `or_ask` has a result-->               with result
//! with result  --the handler has finished-->                        done
//! unfinished   --a replay with `--repeat-calls`-->                  no record
//! ```
//!
//! The forms differ only in what follows an unfinished record. A handler with a step runs again, and its step returns
//! the result or asks for it. A body can do neither, so its event becomes an `uncertain` dead letter.
//!
//! Each change is a compare-and-swap, so two relays never both begin a call. A call that outlives its lease still stores
//! its result.

mod record;
mod step;

use super::shared::RelayShared;
use crate::{
    clock::wall_time,
    handler::{AtMostOnce, Happened, MessageContext, OnceArgument, OncePart, run_handler},
    router::Entry,
    row::{ClaimedRow, ErrorClass, Failure, HandlerReport, LeaseToken, NOT_CALLED, TOO_LATE},
    store::StoreError,
    tuning::MIN_ASK_INTERVAL,
};
use record::Record;
use std::time::Duration;

const UNFINISHED: &str = "an earlier call has ended without a result";
const CUT_SHORT: &str = "an earlier attempt has failed after its call";

/// What the failure of an attempt means for its row and for the handler's circuit.
///
/// The circuit gets the failure of a call with its original class. Otherwise a provider that hangs would make a whole
/// backlog uncertain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The failure counts like that of any handler.
    Ordinary,
    /// The provider wasn't called, so the failure says nothing about the handler's health.
    Postponed,
    /// The call has no result, so the row waits for the provider to be asked. The attempt counts only if the provider
    /// has nothing after the settling time. So a row never runs out of attempts before it has asked.
    Ask,
    /// The row becomes an `uncertain` dead letter, with this advice.
    Uncertain(&'static str),
}

impl Next {
    /// Converts the failure of an attempt to the failure of its row.
    pub(super) fn apply(self, failure: Failure) -> Failure {
        let Failure { error, retry_after, .. } = &failure;
        match self {
            Self::Ordinary | Self::Postponed => failure,
            Self::Ask => {
                let text = format!("the call has no result, so the provider will be asked: {error}");
                waiting(&text, retry_after.unwrap_or(MIN_ASK_INTERVAL))
            }
            Self::Uncertain(advice) => Failure::new(ErrorClass::Uncertain, &format!("{advice}: {error}")),
        }
    }
}

/// The result of an attempt, and the meaning of its failure.
pub(super) type Outcome = (Result<(), Failure>, Next);

/// Creates a failure that postpones only its own row, and uses no attempt.
fn waiting(text: &str, delay: Duration) -> Failure {
    Failure { retry_after: Some(delay), only_this_event: true, ..Failure::new(ErrorClass::Unavailable, text) }
}

/// Creates the failure of a handler that isn't called because its event has expired. The row is given up by the first
/// claim at which no step is unfinished.
pub(super) fn too_late() -> Failure {
    waiting(&format!("{NOT_CALLED}{TOO_LATE}"), Duration::ZERO)
}

fn store_failure(error: &StoreError) -> Failure {
    Failure::new(ErrorClass::Unavailable, &format!("{NOT_CALLED}{error}"))
}

/// Creates the failure of an attempt during which someone else has changed the record.
fn overtaken() -> Failure {
    waiting(&format!("{NOT_CALLED}another relay has recorded a call"), MIN_ASK_INTERVAL)
}

/// Leaves the unfinished call of an earlier attempt to an operator.
fn report_unfinished(record: &mut Record) -> (Failure, Next) {
    let text = if record.is_in_doubt() { UNFINISHED } else { CUT_SHORT };
    (Failure::new(ErrorClass::Uncertain, text), record.give_up())
}

/// Makes one attempt of a handler whose `part` mustn't repeat.
pub(super) async fn call(
    shared: &RelayShared,
    entry: &Entry,
    part: OncePart,
    message: &MessageContext,
) -> Outcome {
    let mut record = Record::new(shared, entry, message.row());
    match part {
        OncePart::Step => step::attempt(shared, entry, message, record).await,
        OncePart::Body => {
            let outcome = call_body(shared, entry, message, &mut record).await;
            record.close().await;
            outcome
        }
    }
}

async fn call_body(
    shared: &RelayShared,
    entry: &Entry,
    message: &MessageContext,
    record: &mut Record,
) -> Outcome {
    // The timeout counts from each call.
    let new_call = || shared.new_call(entry, message.restarted(), None);
    // Within the body, an error of `tx.begin()` could come after a request.
    if let Some(check) = entry.transaction_check
        && let Err(failure) = run_handler(&check, new_call()).await
    {
        return (Err(failure), Next::Ordinary);
    }

    match record.begin(LeaseToken::new(), wall_time()).await {
        Ok(true) => {}
        Ok(false) if record.is_done() => return (Ok(()), Next::Ordinary),
        Ok(false) if record.is_unfinished() => {
            record.stop_asking();
            let (failure, next) = report_unfinished(record);
            return (Err(failure), next);
        }
        Ok(false) => return (Err(overtaken()), Next::Postponed),
        Err(error) => return (Err(store_failure(&error)), Next::Ordinary),
    }

    let once = AtMostOnce::default();
    let result = run_handler(&*entry.run, new_call().with_once(OnceArgument::Body(once.clone()))).await;
    match (result.is_ok(), once.happened()) {
        (true, Happened::Yes(receipt)) => record.finish(receipt),
        (true, _) => record.finish(None),
        (false, Happened::No) => record.withdraw(),
        (false, Happened::Perhaps) => {}
        (false, Happened::Yes(receipt)) => {
            record.update(LeaseToken::new(), Some(receipt.unwrap_or_default()));
        }
    }
    (result, if record.is_unfinished() { record.give_up() } else { Next::Ordinary })
}

/// Reads the records of the calls that earlier claims of a row began, and whose handlers haven't finished.
async fn unfinished_records<'a>(
    shared: &'a RelayShared,
    handlers: &[usize],
    row: &ClaimedRow,
) -> Result<Vec<(&'a Entry, Record)>, StoreError> {
    let mut records = Vec::new();
    for handler in handlers {
        let entry = shared.router.entry(*handler);
        if entry.once.is_some() && row.claims > 1 {
            let mut record = Record::new(shared, entry, row);
            record.read().await?;
            records.extend(record.is_unfinished().then_some((entry, record)));
        }
    }
    Ok(records)
}

/// Returns a failure for each unfinished call of a row that ends without calling its `handlers` again. Returns `None`
/// instead if the row `may_run` and has an unfinished step, which is completed even after the event has expired.
pub(super) async fn unfinished_calls(
    shared: &RelayShared,
    handlers: &[usize],
    row: &ClaimedRow,
    may_run: bool,
) -> Result<Option<Vec<HandlerReport>>, StoreError> {
    let records = unfinished_records(shared, handlers, row).await?;
    if may_run && records.iter().any(|(entry, _)| entry.once == Some(OncePart::Step)) {
        return Ok(None);
    }
    let mut reports = Vec::new();
    for (entry, mut record) in records {
        let (failure, next) = report_unfinished(&mut record);
        record.save().await?;
        reports.push(HandlerReport { handler: Some(entry.id.to_string()), result: Err(next.apply(failure)) });
    }
    Ok(Some(reports))
}
