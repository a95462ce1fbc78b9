//! The PostgreSQL connection that receives wake-ups.

use crate::sql::own_session;
use sea_orm::{
    DatabaseConnection, DbErr, RuntimeErr,
    sqlx::{Error, Executor, postgres::PgListener},
};
use std::{collections::BTreeSet, io::ErrorKind, iter, time::Duration};
use tokio::time::timeout;

/// The idle time after which the listening connection is pinged, and the timeout of each request on it.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Listener(PgListener);

impl Listener {
    /// Connects outside the pool of `db`. Returns `None` behind a pooler: its server would send the wake-ups to whichever
    /// client uses the session then, and disturb that client's transactions.
    pub(crate) async fn connect(db: &DatabaseConnection, channel: &str) -> Result<Option<Self>, DbErr> {
        let Some(session) = with_timeout(own_session(db)).await?? else { return Ok(None) };
        let mut listener = with_timeout(PgListener::connect_with(&session)).await?.map_err(failed)?;
        with_timeout(listener.listen(channel)).await?.map_err(failed)?;
        Ok(Some(Self(listener)))
    }

    /// Waits for a wake-up, and returns the distinct payloads of all that have queued up. Returns an empty payload immediately
    /// after a lost connection.
    pub(crate) async fn next(&mut self) -> Result<BTreeSet<String>, DbErr> {
        loop {
            if let Ok(received) = timeout(KEEPALIVE_TIMEOUT, self.0.try_recv()).await {
                let Some(first) = received.map_err(failed)? else { return Ok([String::new()].into()) };
                let all = iter::once(first).chain(iter::from_fn(|| self.0.next_buffered()));
                return Ok(all.map(|wakeup| wakeup.payload().to_owned()).collect());
            }
            // A dead connection is quiet too.
            with_timeout(self.0.execute("SELECT 1")).await?.map_err(failed)?;
        }
    }
}

async fn with_timeout<F: Future>(request: F) -> Result<F::Output, DbErr> {
    timeout(KEEPALIVE_TIMEOUT, request).await.map_err(|_| failed(Error::Io(ErrorKind::TimedOut.into())))
}

fn failed(error: Error) -> DbErr {
    DbErr::Conn(RuntimeErr::SqlxError(error.into()))
}
