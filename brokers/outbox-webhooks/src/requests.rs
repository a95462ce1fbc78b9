//! The actions of operators, for the requests to one endpoint.

use crate::{SEND, WebhookRequest, request};
use chrono::{DateTime, Utc};
use outbox_core::{
    OutboxEvent, OutboxOperator, RowId,
    operate::{
        CatchUp, CatchUpReport, HeaderFilter, ListFilter, ListRequest, OperateError, Pause, StateFilter,
    },
};

/// The stored requests to one endpoint. It needs only the store, so any process can use it. `by` and `reason` are stored with the
/// rows, as in [`OutboxOperator`].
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

    /// Selects the requests in a state, for [`OutboxOperator::list`].
    pub fn filter(&self, state: StateFilter) -> ListFilter {
        let mut filter = ListFilter::of_event(&WebhookRequest::NAME, state);
        filter.header = Some(self.header.clone());
        filter
    }

    /// Sends all its dead letters again, and returns their number. They arrive in any order, and `give_up_after` starts anew.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`]; the store's error. Then some may be replayed; repeat the call.
    pub async fn replay(&self, by: &str, reason: Option<&str>) -> Result<u64, OperateError> {
        let mut filter = self.filter(StateFilter::Replayable);
        // A replay that dies at once would be found on a later page.
        filter.dead_before = Some(self.store.control(None).await?.at + chrono::TimeDelta::microseconds(1));
        self.each(&filter, |id| self.store.replay(id, by, reason)).await
    }

    /// Ends all its dead letters and waiting requests without sending them, and returns their number. A request that is being
    /// sent stays, so [pause](Self::pause) or disable the endpoint first.
    ///
    /// # Errors
    ///
    /// As [`replay`](Self::replay).
    pub async fn skip(&self, by: &str, reason: Option<&str>) -> Result<u64, OperateError> {
        let skip = |id| self.store.skip(id, by, reason);
        let waiting = self.each(&self.filter(StateFilter::Live), skip).await?;
        Ok(waiting + self.each(&self.filter(StateFilter::Replayable), skip).await?)
    }

    /// Sends the requests again that were sent or dropped since this time, in their order, as far as they are kept. It is a
    /// [catch-up](OutboxOperator::catch_up): the report names what it leaves out, such as dead letters.
    ///
    /// # Errors
    ///
    /// Those of a catch-up.
    pub async fn send_again(
        &self,
        since: DateTime<Utc>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<CatchUpReport, OperateError> {
        let mut request = CatchUp::new(SEND, since);
        request.header = Some(&self.header);
        self.store.catch_up(&request, by, reason).await
    }

    /// Lets all its requests wait, also later ones. None is given up during the pause.
    ///
    /// # Errors
    ///
    /// Those of [`OutboxOperator::pause`].
    pub async fn pause(&self, by: &str, reason: Option<&str>) -> Result<(), OperateError> {
        self.store.pause(&Pause::Header(self.header.clone()), by, reason).await
    }

    /// Ends the pause. Returns `false` if there was none.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn resume(&self) -> Result<bool, OperateError> {
        self.store.resume(&Pause::Header(self.header.clone())).await
    }

    /// Acts on the matching rows, oldest first. A row that a relay or another operator has taken meanwhile isn't counted.
    async fn each<T, F>(&self, filter: &ListFilter, act: impl Fn(RowId) -> F) -> Result<u64, OperateError>
    where
        F: Future<Output = Result<T, OperateError>>,
    {
        let (mut request, mut done) =
            (ListRequest { limit: ListRequest::MAX_LIMIT, ..ListRequest::new(filter) }, 0);
        loop {
            let page = self.store.list(&request).await?;
            for row in page.rows {
                match act(row.id).await {
                    Ok(_) => done += 1,
                    Err(OperateError::State { .. } | OperateError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            request.after = page.next;
            if page.next.is_none() {
                return Ok(done);
            }
        }
    }
}
