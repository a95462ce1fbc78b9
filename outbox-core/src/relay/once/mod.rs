//! Calls handlers with a `Step`.
//!
//! A step has one record for each message. It is committed before the call begins, and prevents every further call:
//!
//! ```text
//! no record    --a call is about to begin-->                        in doubt
//! in doubt     --`not_sent`, or `None` after the settling time-->   no record
//! in doubt     --a replay with `--call-again`, if nothing can ask--> no record
//! in doubt     --the call or `or_ask` has a result-->               with result
//! with result  --the handler has finished-->                        done
//! unfinished   --a replay with `--repeat-calls`-->                  no record
//! ```
//!
//! After an unfinished record, the handler runs again, and its step returns the result or asks for it. A row that ends
//! with such a record is an `uncertain` dead letter, whichever handler has ended it.
//!
//! Each change is a compare-and-swap, so two relays never both begin a call. A call that outlives its lease still stores
//! its result.

mod record;
mod step;

pub(super) use step::attempt;

use super::shared::RelayShared;
use crate::{
    row::{ClaimedRow, ErrorClass, Failure, HandlerReport, NOT_CALLED, TOO_LATE},
    store::StoreError,
    tuning::MIN_ASK_INTERVAL,
};
use record::Record;
use std::time::Duration;

const CUT_SHORT: &str = "the handler hasn't finished after the call of an earlier attempt";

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

/// Makes the failure of each of `handlers` uncertain if it has an unfinished call. Call this before a row ends.
pub(super) async fn report_unfinished(
    shared: &RelayShared,
    row: &ClaimedRow,
    handlers: &[&str],
    mut reports: Vec<HandlerReport>,
) -> Result<Vec<HandlerReport>, StoreError> {
    for &handler in handlers {
        let mut record = Record::new(shared, handler, row);
        record.read().await?;
        if record.is_unfinished() {
            let own = reports.extract_if(.., |report| report.handler.as_deref() == Some(handler)).last();
            let failure = own.and_then(|report| report.result.err());
            let failure = failure.unwrap_or_else(|| Failure::new(ErrorClass::Uncertain, CUT_SHORT));
            reports.push(HandlerReport {
                handler: Some(handler.to_owned()),
                result: Err(record.give_up().apply(failure)),
            });
            record.save().await?;
        }
    }
    Ok(reports)
}
