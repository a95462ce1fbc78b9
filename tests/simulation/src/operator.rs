//! The commands of an operator, on the rows that the operator can list.

use crate::{
    database::Database,
    events,
    history::{Entry, OpenRow, Process, Shown},
    scenario::{Command, Handler, Paused},
    tables::Tables,
};
use chrono::DateTime;
use outbox_core::{
    OutboxOperator, RowId, Status,
    operate::{
        CatchUp, HandlerHistory, ListFilter, ListRequest, ListedAttempt, ListedRow, OperateError, Pause,
        PublishAgain, StateFilter,
    },
};
use tokio::time::timeout;

const BY: &str = "simulation";

impl<D: Database> Tables<D> {
    pub(crate) async fn operate(&self, command: Command) {
        let result = match command {
            Command::Replay(nth) => self.on_row(&[StateFilter::Replayable], nth, command).await,
            Command::Skip(nth) => {
                self.on_row(&[StateFilter::Replayable, StateFilter::Live], nth, command).await
            }
            Command::RetryNow(nth) => {
                self.on_row(&[StateFilter::Status(Status::Pending)], nth, command).await
            }
            Command::Release(nth) => self.on_row(&[StateFilter::Status(Status::Claimed)], nth, command).await,
            Command::Pause(paused) => self.pause(&pause(paused), BY, None).await,
            Command::Resume => self.resume_except(&[]).await.map(drop),
            Command::Retire(handler) => {
                let retired = self.retire(handler.id(), None, BY).await;
                retired.map(|_| self.stage.record(Entry::Retired(self.side, handler)))
            }
            Command::PublishAgain | Command::CatchUp(_) | Command::KilledCatchUp(_) => {
                return self.start_repeat(command);
            }
        };
        self.report(command, result);
    }

    /// A command can be refused, but the operator's store has no faults.
    fn report(&self, command: Command, result: Result<(), OperateError>) {
        match result {
            Ok(()) => self.stage.note(|| format!("{:?}: {command:?} is done", self.side)),
            Err(OperateError::Store(error)) => {
                self.stage.record(Entry::Failed(format!("{command:?}: {error}")));
            }
            Err(error) => self.stage.note(|| format!("{:?}: {command:?} is refused: {error}", self.side)),
        }
    }

    async fn on_row(&self, states: &[StateFilter], nth: usize, command: Command) -> Result<(), OperateError> {
        let rows = self.rows(states).await;
        let Some(row) = nth.checked_rem(rows.len()).map(|nth| &rows[nth]) else { return Ok(()) };
        self.stage.note(|| format!("an operator selects {}", self.open_row(row)));
        match command {
            Command::Replay(_) => self.replay_row(row).await,
            Command::RetryNow(_) => self
                .retry_now(row.id)
                .await
                .map(|()| self.stage.record(Entry::RetriedNow(self.side, event(row)))),
            Command::Release(_) => self.release(row.id).await,
            _ => {
                self.skip(row.id, BY, None).await?;
                self.stage.record(Entry::Skipped(self.side, event(row), self.waiting_for(row).await));
                Ok(())
            }
        }
    }

    /// The handlers that a row stands for. One that has a delivery of the event isn't affected by its row in the outbox.
    async fn handlers_of(&self, row: &ListedRow) -> Vec<Handler> {
        if let Some(id) = &row.handler {
            return vec![Handler::of(id)];
        }
        let (event, open) = (event(row), self.open_rows().await);
        let has_delivery =
            |handler| open.iter().any(|row| (row.event, row.handler) == (event, Some(handler)));
        Handler::ALL.into_iter().filter(|handler| !has_delivery(*handler)).collect()
    }

    /// Those of them that haven't handled the event.
    async fn waiting_for(&self, row: &ListedRow) -> Vec<Handler> {
        let mut handlers = self.handlers_of(row).await;
        handlers.retain(|handler| progress(row, *handler).as_deref() != Some("done"));
        handlers
    }

    /// Records which of these rows are now dead letters, and which relay has marked them, if that is known.
    pub(crate) async fn record_dead(&self, ids: &[RowId], by: Option<Process>) {
        if ids.is_empty() {
            return;
        }
        for row in
            self.rows(&[StateFilter::Status(Status::Dead)]).await.iter().filter(|row| ids.contains(&row.id))
        {
            if row.error_class.as_deref() == Some("too-late") {
                self.stage.record(Entry::GivenUp(self.side, event(row), self.waiting_for(row).await));
                continue;
            }
            let mut handlers = self.handlers_of(row).await;
            let OpenRow { side, is_uncertain, .. } = self.open_row(row);
            self.stage.record(Entry::Died {
                side,
                event: event(row),
                handlers: handlers.clone(),
                is_uncertain,
            });
            if let Some(process) = by.filter(|_| row.handler.is_none()) {
                handlers.retain(|handler| progress(row, *handler).is_none());
                self.stage.record(Entry::Withheld(process, event(row), handlers));
            }
        }
    }

    /// Ends all pauses, except those of these handlers. Returns the handlers that stay paused.
    pub(crate) async fn resume_except(&self, handlers: &[Handler]) -> Result<Vec<Handler>, OperateError> {
        let mut paused = Vec::new();
        for entry in self.signals().await?.pauses {
            match handlers.iter().find(|handler| pause(Paused::Handler(**handler)) == entry.pause) {
                Some(handler) => paused.push(*handler),
                None => drop(self.resume(&entry.pause).await?),
            }
        }
        Ok(paused)
    }

    /// A catch-up waits for busy keys, so the scenario goes on beside it.
    fn start_repeat(&self, command: Command) {
        let (tables, since) = (self.clone(), DateTime::UNIX_EPOCH);
        let catch_up = async |tables: &Self, handler: Handler, repeat: bool| {
            let mut request = CatchUp::new(handler.id(), DateTime::UNIX_EPOCH);
            request.repeat = repeat;
            tables.catch_up(&request, BY, None).await.map(drop)
        };
        self.stage.spawn(async move {
            let result = match command {
                Command::CatchUp(handler) => match catch_up(&tables, handler, false).await {
                    Err(OperateError::Repeats { .. }) => catch_up(&tables, handler, true).await,
                    result => result,
                },
                Command::KilledCatchUp(handler) => {
                    let life = tables.stage.up_to(tables.stage.settings.store_time * 4);
                    timeout(life, catch_up(&tables, handler, true)).await.unwrap_or(Ok(()))
                }
                _ => tables
                    .publish_again(&PublishAgain::new(Handler::Broker.id(), since), BY, None)
                    .await
                    .map(drop),
            };
            tables.report(command, result);
        });
    }

    /// Replays all dead letters that are chosen.
    pub(crate) async fn replay_all(&self, is_chosen: impl Fn(&OpenRow) -> bool) {
        for row in self.rows(&[StateFilter::Replayable]).await {
            if is_chosen(&self.open_row(&row)) {
                self.report(Command::Replay(0), self.replay_row(&row).await);
            }
        }
    }

    async fn replay_row(&self, row: &ListedRow) -> Result<(), OperateError> {
        self.replay(row.id, BY, None).await?;
        self.stage.record(Entry::Replayed(self.open_row(row)));
        self.stage.record(Entry::ReplayedFor(self.open_row(row), self.waiting_for(row).await));
        Ok(())
    }

    /// Records what an operator is shown about each handler of each event that is still stored.
    pub(crate) async fn show_all(&self) {
        for row in
            self.rows(&[StateFilter::Any]).await.iter().filter(|row| row.handler.is_none() && row.replay == 0)
        {
            // A purge can have deleted it since.
            let Ok(details) = self.show(row.id, false).await else { continue };
            for history in
                HandlerHistory::read(self, &details).await.expect("the operator's store has no faults")
            {
                let is_of_call = |failure: &&ListedAttempt| {
                    failure.handler.is_some() && !["lease-expired", "uncertain"].contains(&&*failure.class)
                };
                let failures = history.failures.iter().filter(is_of_call);
                self.stage.record(Entry::Shown(Shown {
                    side: self.side,
                    event: event(row),
                    handler: Handler::of(&history.handler),
                    state: history.outcome.as_str(),
                    failed_calls: failures.map(|failure| u64::from(failure.times.unsigned_abs())).sum(),
                }));
            }
        }
    }

    /// The rows that are unfinished, or unresolved dead letters.
    pub(crate) async fn open_rows(&self) -> Vec<OpenRow> {
        let rows = self.rows(&[StateFilter::Live, StateFilter::Unresolved]).await;
        rows.iter().map(|row| self.open_row(row)).collect()
    }

    fn open_row(&self, row: &ListedRow) -> OpenRow {
        let handler = row.handler.as_deref().map(Handler::of);
        let (status, is_uncertain) = (row.status.clone(), row.error_class.as_deref() == Some("uncertain"));
        OpenRow { side: self.side, id: row.id.0, event: event(row), handler, status, is_uncertain }
    }

    pub(crate) async fn rows(&self, states: &[StateFilter]) -> Vec<ListedRow> {
        let mut rows = Vec::new();
        for state in states {
            let mut filter = ListFilter::default();
            filter.state = *state;
            let request =
                ListRequest { limit: ListRequest::MAX_LIMIT, contents: true, ..ListRequest::new(&filter) };
            rows.extend(self.list(&request).await.expect("the operator's store has no faults").rows);
        }
        rows
    }
}

fn pause(paused: Paused) -> Pause {
    match paused {
        Paused::Handler(handler) => Pause::Handler(handler.id().to_owned()),
        Paused::Event(kind) => Pause::Event(events::name(kind).to_owned()),
        Paused::All => Pause::All,
    }
}

/// What a row has stored of a handler: `done` or `refused`.
pub(crate) fn progress(row: &ListedRow, handler: Handler) -> Option<String> {
    let progress: serde_json::Value = serde_json::from_str(row.handler_progress.as_deref()?).ok()?;
    progress[handler.id()].as_str().map(str::to_owned)
}

pub(crate) fn event(row: &ListedRow) -> usize {
    events::number(&row.contents.as_ref().expect("the list has contents").payload)
}
