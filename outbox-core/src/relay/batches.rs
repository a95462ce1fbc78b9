//! Puts the rows of a claim into batches, and runs those: deliveries for a batch handler, or rows of a key for a message broker.
//!
//! Each row keeps its own task. They share one call, and go on alone if that fails.

use super::row_run::{KeyPosition, RowRun};
use crate::{
    router::{BatchEnd, Dispatch},
    row::Transition,
    store::{OutboxStore, delivery::Table},
    tuning::MIN_PUBLISHED_RUN,
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::OnceCell;

/// Rows that share a call.
pub(super) struct SharedCall {
    rows: Vec<Dispatch>,
    is_published: bool,
    /// That of the first row, until a task takes it to make the call. No other row follows one outside the batch.
    first: Mutex<Option<KeyPosition>>,
    end: OnceCell<BatchEnd>,
}

/// Returns the batch of each row.
pub(super) fn form<S: OutboxStore>(rows: &mut [RowRun<S>]) -> Vec<Option<Arc<SharedCall>>> {
    let mut calls = vec![None; rows.len()];
    let (published, handled): (Vec<_>, _) = runs(rows).into_iter().partition(|run| run.batch_size.is_none());
    let published =
        published.into_iter().map(|run| run.places).filter(|places| places.len() >= MIN_PUBLISHED_RUN);
    let batches = pack(handled).into_iter().map(|places| (places, false));
    for (places, is_published) in batches.chain(published.map(|places| (places, true))).collect::<Vec<_>>() {
        let call = Arc::new(SharedCall {
            is_published,
            rows: places.iter().map(|place| rows[*place].dispatch.clone()).collect(),
            first: Mutex::new(Some(KeyPosition {
                previous: rows[places[0]].position.previous.take(),
                ..KeyPosition::default()
            })),
            end: OnceCell::new(),
        });
        for place in places {
            calls[place] = Some(call.clone());
        }
    }
    calls
}

/// Rows that belong together: those of a key, or one without a key.
struct Run<'a> {
    handler: &'a str,
    /// `None` for a publication.
    batch_size: Option<usize>,
    places: Vec<usize>,
}

/// A run ends before the first row that has to be called alone.
fn runs<S: OutboxStore>(rows: &[RowRun<S>]) -> Vec<Run<'_>> {
    let (mut runs, mut of_key) = (Vec::<Run<'_>>::new(), HashMap::new());
    if !rows.first().is_some_and(|row| row.context.router.has_batches()) {
        return runs;
    }
    for (place, row) in rows.iter().enumerate() {
        let key = row.position.key.as_deref();
        let router = row.context.router_of(row.table);
        let batches = router.batches_of(&row.dispatch).filter(|_| row.table == Table::Deliveries);
        let batches = batches.filter(|_| !row.context.gates.is_spoiled(row.dispatch.row.id));
        let batches = batches.map(|(handler, size)| (handler, Some(size)));
        let batches = batches.or_else(|| Some((router.publishes_runs(&row.dispatch)?, None)));
        let run = match (batches, key.and_then(|key| of_key.get(key))) {
            (None, _) | (_, Some(None)) => None,
            (Some((handler, _)), Some(&Some(run))) => {
                Some(run).filter(|run: &usize| runs[*run].handler == handler)
            }
            (Some((handler, batch_size)), None) => {
                runs.push(Run { handler, batch_size, places: Vec::new() });
                Some(runs.len() - 1)
            }
        };
        of_key.extend(key.map(|key| (key, run)));
        if let Some(run) = run {
            runs[run].places.push(place);
        }
    }
    runs
}

/// A run is split only if it is larger than a batch, and then shares none. So no batch waits for another key.
fn pack(runs: Vec<Run<'_>>) -> Vec<Vec<usize>> {
    let (mut batches, mut open) = (Vec::<Vec<usize>>::new(), HashMap::<&str, usize>::new());
    for Run { handler, batch_size, places } in runs {
        let batch_size = batch_size.unwrap_or(1);
        match open.get(handler) {
            _ if places.len() > batch_size => batches.extend(places.chunks(batch_size).map(<[_]>::to_vec)),
            Some(batch) if batches[*batch].len() + places.len() <= batch_size => {
                batches[*batch].extend(places);
            }
            _ => {
                open.insert(handler, batches.len());
                batches.push(places);
            }
        }
    }
    // A row that is alone would be called twice after a failure.
    batches.retain(|places| places.len() > 1);
    for places in &mut batches {
        places.sort_unstable();
    }
    batches
}

impl SharedCall {
    /// The task of one of its rows.
    pub(super) async fn run<S: OutboxStore>(self: Arc<Self>, mut row: RowRun<S>) -> Transition {
        // The lease lasts until the single call has ended. Otherwise the rows of a batch that times out would never get one.
        let lease = row.hold();
        match *self.end.get_or_init(|| self.call(&row)).await {
            BatchEnd::Reported | BatchEnd::Singly if !row.dispatch.reports.is_empty() => row.end(),
            BatchEnd::Reported | BatchEnd::NotStarted => Transition::Release,
            BatchEnd::Singly => {
                let (previous, start_by) =
                    (row.position.previous.take(), crate::clock::now() + row.limit.longest);
                row.run_alone(previous, start_by, Some(lease)).await
            }
        }
    }

    async fn call<S: OutboxStore>(&self, row: &RowRun<S>) -> BatchEnd {
        // If the task that makes the call is aborted, the cell lets another one try.
        let first = self.first.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(KeyPosition { previous, .. }) = first else { return BatchEnd::NotStarted };
        let slots: &[_] = if self.is_published { &[] } else { &row.slots };
        let Some(_slots) = row.begin(previous, slots, row.start_by()).await else {
            return BatchEnd::NotStarted;
        };
        let router = row.context.router_of(row.table);
        if !self.is_published {
            return router.dispatch_batch(&self.rows, &*row.context, &row.limit).await;
        }
        Box::pin(router.publish_run(&self.rows, &*row.context, &row.limit)).await;
        BatchEnd::Singly
    }
}
