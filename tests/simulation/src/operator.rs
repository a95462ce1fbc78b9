//! The commands of an operator, on the rows that the operator can list.

use crate::{
    database::{Database, Tables},
    events,
    history::Entry,
    scenario::{Command, Handler, Paused},
};
use chrono::DateTime;
use outbox_core::{
    OutboxOperator, Status,
    operate::{ListFilter, ListRequest, ListedRow, OperateError, Pause, PublishAgain, StateFilter},
};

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
            Command::Pause(paused) => {
                let pause = pause(paused);
                self.call(|store, _| store.pause(&pause, BY, None)).await
            }
            Command::Resume => self.resume().await,
            Command::PublishAgain => self.publish_again().await,
        };
        if let Err(OperateError::Store(error)) = &result {
            panic!("{command:?} fails although the store works: {error}");
        }
        self.stage.note(|| format!("{:?}: {command:?}: {result:?}", self.side));
    }

    async fn on_row(&self, states: &[StateFilter], nth: usize, command: Command) -> Result<(), OperateError> {
        let rows = self.list(states).await;
        let Some(row) = nth.checked_rem(rows.len()).map(|nth| &rows[nth]) else { return Ok(()) };
        self.stage.note(|| format!("{:?}: an operator selects {}", self.side, describe(row)));
        match command {
            Command::Replay(_) => self.call(|store, _| store.replay(row.id, BY, None)).await.map(drop),
            Command::RetryNow(_) => self.call(|store, now| store.retry_now_at(row.id, now)).await,
            Command::Release(_) => self.call(|store, now| store.release_at(row.id, now)).await,
            _ => self.skip(row).await,
        }
    }

    async fn skip(&self, row: &ListedRow) -> Result<(), OperateError> {
        self.call(|store, now| store.skip_at(row.id, BY, None, now)).await?;
        self.stage.record(Entry::Skipped(self.side, event(row), Handler::ALL.to_vec()));
        Ok(())
    }

    async fn resume(&self) -> Result<(), OperateError> {
        for entry in self.call(OutboxOperator::signals_at).await?.pauses {
            self.call(|store, _| store.resume(&entry.pause)).await?;
        }
        Ok(())
    }

    async fn publish_again(&self) -> Result<(), OperateError> {
        let all = PublishAgain::new(Handler::Broker.id(), DateTime::UNIX_EPOCH);
        let call = self.call(|store, now| async move {
            store.publish_again(&PublishAgain { now, ..all }, BY, None).await
        });
        call.await?;
        self.stage.record(Entry::Repeats(self.side, Handler::Broker));
        Ok(())
    }

    /// Replays all dead letters.
    pub(crate) async fn replay_all(&self) {
        for row in self.list(&[StateFilter::Replayable]).await {
            let result = self.call(|store, _| store.replay(row.id, BY, None)).await;
            self.stage
                .note(|| format!("{:?}: an operator replays {}: {result:?}", self.side, describe(&row)));
        }
    }

    /// Describes the rows that are unfinished, or unresolved dead letters.
    pub(crate) async fn open_rows(&self) -> Vec<String> {
        self.list(&[StateFilter::Live, StateFilter::Unresolved]).await.iter().map(describe).collect()
    }

    async fn list(&self, states: &[StateFilter]) -> Vec<ListedRow> {
        let mut rows = Vec::new();
        for state in states {
            let mut filter = ListFilter::default();
            filter.state = *state;
            let request =
                ListRequest { limit: ListRequest::MAX_LIMIT, contents: true, ..ListRequest::new(&filter) };
            let page =
                self.call(|store, now| async move { store.list(&ListRequest { now, ..request }).await });
            rows.extend(page.await.expect("the store works").rows);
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

fn event(row: &ListedRow) -> usize {
    events::number(&row.contents.as_ref().expect("the list has contents").payload)
}

fn describe(row: &ListedRow) -> String {
    format!("row {} (event {}, {})", row.id, event(row), row.status)
}
