//! Publishes the claimed rows of an ordering key at once, if their broker keeps the order.

use super::{Caller, Dispatch, Entry, Router, StartLimit};
use crate::{
    handler::{Call, run_handler},
    row::HandlerReport,
};
use std::sync::{Arc, OnceLock};

impl Router {
    /// The id of the publication with which a row can be part of a run.
    pub(crate) fn publishes_runs<'a>(&'a self, dispatch: &'a Dispatch) -> Option<&'a str> {
        self.entry_of_run(dispatch).map(|entry| &*entry.id)
    }

    /// The row must need nothing else, because the next one mustn't begin before it is dispatched.
    fn entry_of_run<'a>(&'a self, Dispatch { route, row, .. }: &'a Dispatch) -> Option<&'a Entry> {
        let mut pending = self.pending(*route, row);
        let entry = pending.next().filter(|entry| entry.rate.is_none() && entry.tenant_of.is_none())?;
        let is_plain = row.envelope.ordering_key.is_some() && row.attempts <= 1 && row.crashes == 0;
        (entry.publication.as_ref()?.keeps_order() && is_plain && pending.next().is_none()).then_some(entry)
    }

    /// Reports the rows that are confirmed. The others get no report, and are published one by one.
    pub(crate) async fn publish_run(&self, run: &[Dispatch], caller: &impl Caller, limit: &StartLimit) {
        let Some(entry) = self.entry_of_run(&run[0]) else { return };
        let Some(_running) = entry.running(limit).await else { return };
        let Some(publication) = entry.publication.clone().filter(|_| caller.gates().is_callable(&entry.id))
        else {
            return;
        };
        let confirmed = Arc::new(OnceLock::new());
        let count = confirmed.clone();
        let publish = move |call: &Call| Ok(publication.clone().publish_run(call.messages(), count.clone()));
        let started = crate::clock::now();
        let span = tracing::info_span!("outbox.handle_batch", handler = &*entry.id, events = run.len());
        run[0].reports.set_calling(true);
        drop(tracing::Instrument::instrument(run_handler(&publish, self.call_for(entry, run)), span).await);
        run[0].reports.set_calling(false);
        for Dispatch { row, reports, .. } in &run[..confirmed.get().copied().unwrap_or(0)] {
            // So the trace of each event shows its publication.
            let _span = entry.span(row).entered();
            caller.gates().record(&entry.id, None, row, &mut Ok(()));
            entry.observe(caller.observers(), row, started, &Ok(()));
            reports.push(HandlerReport { handler: Some(entry.id.to_string()), result: Ok(()) });
        }
    }
}
