//! Lets a handler argument, such as a transaction, reclassify the failure of its call after rolling back.
//!
//! A call that panics or is cancelled can't await its rollback. But only the rollback reveals whether the transaction
//! has stored something, in which case the call must not be repeated.

use super::HandlerError;
use crate::{
    row::{ErrorClass, Failure},
    tuning::ROLLBACK_TIMEOUT,
};
use std::sync::{Arc, OnceLock};
use tokio::{sync::watch, time::timeout};

/// Collects reports from a handler's transaction about one attempt to handle an event, for example that the outcome of
/// a commit is unknown. An attempt can have several calls, because middleware can retry.
#[derive(Clone, Debug, Default)]
pub struct Verdicts(Arc<OnceLock<watch::Sender<Findings>>>);

/// A handle through which a handler argument reports the result of rolling back a call. The relay waits, with a
/// timeout, until the handle is dropped.
#[derive(Debug)]
pub struct Verdict(watch::Sender<Findings>);

#[derive(Clone, Copy, Debug, Default)]
struct Findings {
    open_verdicts: usize,
    uncertain: Option<&'static str>,
    timeout: Option<&'static str>,
    is_unavailable: bool,
    /// The number of calls whose transaction was aborted by a conflict.
    conflicts: u32,
    /// Whether the handler must be called again, because a database conflict aborted its last transaction.
    repeats: bool,
}

impl Verdicts {
    /// Returns a [`Verdict`], the handle for reporting the result of a rollback. The relay waits for that report. Call
    /// this before the handler's future is dropped.
    pub fn open(&self) -> Verdict {
        let findings = self.0.get_or_init(watch::Sender::default);
        findings.send_modify(|findings| findings.open_verdicts += 1);
        Verdict(findings.clone())
    }

    /// Returns how often the handler was called again because a database conflict had aborted its transaction.
    pub fn conflicts(&self) -> u32 {
        self.0.get().map_or(0, |findings| findings.borrow().conflicts)
    }

    /// Records that a conflict aborted the call's transaction, and nothing was stored. The handler is called again in
    /// the same attempt.
    pub fn repeat_after_conflict(&self) {
        self.0.get_or_init(watch::Sender::default).send_modify(|findings| {
            findings.conflicts += 1;
            findings.repeats = true;
        });
    }

    /// Returns the text passed to `Verdict::set_uncertain`, which explains why a failed handler call may still have
    /// stored changes. The text contains no event data.
    pub(crate) fn uncertainty(&self) -> Option<&'static str> {
        self.0.get()?.borrow().uncertain
    }

    pub(super) fn take_repeat(&self) -> bool {
        self.0
            .get()
            .is_some_and(|findings| findings.send_if_modified(|found| std::mem::take(&mut found.repeats)))
    }

    async fn findings(&self) -> Findings {
        let Some(findings) = self.0.get() else { return Findings::default() };
        let mut changes = findings.subscribe();
        // Boxed to keep the future of each call small.
        drop(
            Box::pin(timeout(ROLLBACK_TIMEOUT, changes.wait_for(|findings| findings.open_verdicts == 0)))
                .await,
        );
        *findings.borrow()
    }

    /// Waits for pending rollbacks. Returns an error if a handler call of this attempt may still have stored changes.
    pub(super) async fn check(&self) -> Result<(), HandlerError> {
        self.findings().await.uncertain.map_or(Ok(()), |why| Err(HandlerError::uncertain(why)))
    }

    /// Waits for the rollback of a failed handler call, and adjusts the failure's class and text to the reported
    /// result. For example, the class becomes `Uncertain` if changes may have been stored.
    pub(super) async fn correct(&self, failure: Failure) -> Failure {
        match (self.findings().await, failure.class) {
            (_, ErrorClass::Uncertain) => failure,
            (Findings { uncertain: Some(why), .. }, _) => Failure::new(ErrorClass::Uncertain, why),
            (Findings { timeout: Some(why), .. }, ErrorClass::Timeout) => {
                Failure::new(ErrorClass::Timeout, why)
            }
            (Findings { is_unavailable: true, .. }, ErrorClass::Transient) => {
                Failure { class: ErrorClass::Unavailable, ..failure }
            }
            _ => failure,
        }
    }
}

impl Verdict {
    /// Reports that the failed handler call may still have stored changes. Its event becomes a dead letter with the
    /// error text `why`.
    pub fn set_uncertain(&self, why: &'static str) {
        self.0.send_modify(|findings| findings.uncertain = Some(why));
    }

    /// Reports that the call couldn't acquire a resource of the library, such as a connection. A transient failure then
    /// uses no attempt.
    pub fn set_unavailable(&self) {
        self.0.send_modify(|findings| findings.is_unavailable = true);
    }

    /// Sets the error text to store if the call has timed out.
    pub fn explain_timeout(&self, why: &'static str) {
        self.0.send_modify(|findings| findings.timeout = Some(why));
    }
}

impl Drop for Verdict {
    fn drop(&mut self) {
        self.0.send_modify(|findings| findings.open_verdicts -= 1);
    }
}
