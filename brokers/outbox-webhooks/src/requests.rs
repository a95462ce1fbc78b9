//! Operator actions on the requests to one endpoint.

use crate::{SEND, WebhookRequest, request};
use chrono::{DateTime, Utc};
use outbox_core::{
    OutboxEvent, OutboxOperator,
    operate::{
        CatchUp, CatchUpReport, HeaderFilter, ListFilter, Matches, OperateError, Pause, Repair, Repeat,
        StateFilter,
    },
};

/// A handle for operating on the stored requests to one endpoint. It needs only the store, so any process can use it.
/// The `by` and `reason` arguments are stored with the rows, as in [`OutboxOperator`].
///
/// ```
/// use outbox_seaorm::{OutboxOperator, SeaOrmStore, operate::{ListRequest, OperateError, StateFilter}};
/// use outbox_webhooks::Requests;
///
/// async fn recover(store: &SeaOrmStore) -> Result<(), OperateError> {
///     let requests = Requests::to(store, "17");
///     let dead = store.list(&ListRequest::new(&requests.filter(StateFilter::Replayable))).await?;
///     println!("the oldest: {:?}", dead.rows.first());
///     println!("{} are replayed", requests.replay("ann", Some("the customer is back")).await?);
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Requests<'a, S> {
    store: &'a S,
    header: HeaderFilter,
}

impl<'a, S: OutboxOperator> Requests<'a, S> {
    /// Selects the endpoint with this id.
    pub fn to(store: &'a S, endpoint: &str) -> Self {
        Self { store, header: HeaderFilter::new(request::ENDPOINT, endpoint) }
    }

    /// Returns a filter for the endpoint's requests in `state`, for use with [`OutboxOperator::list`].
    pub fn filter(&self, state: StateFilter) -> ListFilter {
        let mut filter = ListFilter::of_event(&WebhookRequest::NAME, state);
        filter.header = Some(self.header.clone());
        filter
    }

    /// Replays all dead letters of the endpoint, and returns their number. The requests of one ordering key arrive
    /// in their order, and their `give_up_after` period restarts.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`] if `by` or `reason` is invalid, or the store's error. Some dead letters may already have
    /// been replayed; repeat the call for the rest.
    pub async fn replay(&self, by: &str, reason: Option<&str>) -> Result<u64, OperateError> {
        let mut filter = self.filter(StateFilter::Replayable);
        // Without this cutoff, a replay that fails immediately would appear on a later page and be replayed again.
        filter.dead_before = Some(self.store.control().await?.at + chrono::TimeDelta::microseconds(1));
        self.repair(&filter, Repair::Replay { repeat: Repeat::UncertainCalls, by, reason }).await
    }

    /// Skips all dead letters and waiting requests of the endpoint, and returns their number. A request in flight isn't
    /// skipped, so [pause](Self::pause) or disable the endpoint first.
    ///
    /// # Errors
    ///
    /// As [`replay`](Self::replay).
    pub async fn skip(&self, by: &str, reason: Option<&str>) -> Result<u64, OperateError> {
        let skip = Repair::Skip { by, reason };
        let waiting = self.repair(&self.filter(StateFilter::Live), skip).await?;
        Ok(waiting + self.repair(&self.filter(StateFilter::Replayable), skip).await?)
    }

    /// Resends, in order, the requests that were sent or dropped since `since` and haven't been purged. This is a
    /// [catch-up](OutboxOperator::catch_up): the report lists what was omitted, such as dead letters.
    ///
    /// # Errors
    ///
    /// The errors of [`OutboxOperator::catch_up`].
    pub async fn send_again(
        &self,
        since: DateTime<Utc>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<CatchUpReport, OperateError> {
        let mut request = CatchUp::new(SEND, since);
        request.header = Some(&self.header);
        request.repeat = true;
        self.store.catch_up(&request, by, reason).await
    }

    /// Pauses all current and future requests to the endpoint. No request expires during the pause.
    ///
    /// # Errors
    ///
    /// The errors of [`OutboxOperator::pause`].
    pub async fn pause(&self, by: &str, reason: Option<&str>) -> Result<(), OperateError> {
        self.store.pause(&Pause::Header(self.header.clone()), by, reason).await
    }

    /// Resumes requests to the endpoint. Returns `false` if it wasn't paused.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn resume(&self) -> Result<bool, OperateError> {
        self.store.resume(&Pause::Header(self.header.clone())).await
    }

    /// Applies an action to all matching rows, oldest first, and returns the number of successes. Leaves out rows that a
    /// relay or another operator has changed meanwhile.
    async fn repair(&self, filter: &ListFilter, repair: Repair<'_>) -> Result<u64, OperateError> {
        let mut matches = Matches::new(filter);
        let mut done = 0;
        while let Some(batch) = matches.next(self.store).await? {
            for report in self.store.repair(repair, &batch.ids()).await? {
                match report.result {
                    Ok(_) => done += 1,
                    Err(OperateError::State { .. } | OperateError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(done)
    }
}
