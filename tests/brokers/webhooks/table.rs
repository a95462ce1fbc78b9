//! The tables of an application with webhooks.

use chrono::{DateTime, Utc};
use outbox_core::{HandlerError, publish::Outgoing};
use outbox_webhooks::{Attempt, Endpoint, Endpoints, WebhookError};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

#[derive(Clone, Default)]
pub(super) struct Table(Arc<Mutex<Stored>>);

#[derive(Default)]
pub(super) struct Stored {
    pub(super) rows: BTreeMap<String, Row>,
    /// After this time, an endpoint that fails is disabled.
    pub(super) watch: Option<Duration>,
    /// How often a `failing_since` was stored.
    pub(super) changes: usize,
    /// How often an endpoint was looked for.
    pub(super) lookups: usize,
    /// Whether storing an attempt ends with an error.
    pub(super) refuses_attempts: bool,
    attempts: Vec<Attempt>,
}

type Settings = fn(Endpoint) -> Result<Endpoint, WebhookError>;

#[derive(Clone)]
pub(super) struct Row {
    url: String,
    secrets: Vec<String>,
    settings: Settings,
    pub(super) failing_since: Option<DateTime<Utc>>,
    pub(super) is_disabled: bool,
}

impl Table {
    pub(super) fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().unwrap()
    }

    pub(super) fn with(self, id: &str, url: &str, secrets: &[&str]) -> Self {
        let secrets = secrets.iter().map(|secret| (*secret).to_owned()).collect();
        let row = Row { url: url.to_owned(), secrets, settings: Ok, failing_since: None, is_disabled: false };
        self.lock().rows.insert(id.to_owned(), row);
        self
    }

    pub(super) fn set(&self, id: &str, settings: Settings) {
        self.lock().rows.get_mut(id).unwrap().settings = settings;
    }

    pub(super) fn attempts(&self) -> Vec<Attempt> {
        self.lock().attempts.clone()
    }
}

impl Endpoints for Table {
    async fn of_event(&self, _: &Outgoing) -> Result<Vec<String>, HandlerError> {
        Ok(self.lock().rows.keys().cloned().collect())
    }

    async fn find(&self, id: &str) -> Result<Option<Endpoint>, HandlerError> {
        let mut stored = self.lock();
        stored.lookups += 1;
        let Some(Row { url, secrets, settings, failing_since, is_disabled }) = stored.rows.get(id) else {
            return Ok(None);
        };
        let endpoint = Endpoint::new(url, &secrets[0])?.disabled(*is_disabled);
        let endpoint =
            secrets[1..].iter().try_fold(endpoint, |endpoint, old| endpoint.also_sign_with(old))?;
        Ok(Some(settings(
            stored.watch.iter().fold(endpoint, |endpoint, limit| endpoint.watch(*failing_since, *limit)),
        )?))
    }

    async fn gone(&self, id: &str) -> Result<(), HandlerError> {
        self.lock().rows.remove(id);
        Ok(())
    }

    async fn attempted(&self, attempt: &Attempt) -> Result<(), HandlerError> {
        let mut stored = self.lock();
        stored.attempts.push(attempt.clone());
        if stored.refuses_attempts { Err(HandlerError::transient("the table is full")) } else { Ok(()) }
    }

    async fn set_failing_since(&self, id: &str, since: Option<DateTime<Utc>>) -> Result<(), HandlerError> {
        let mut stored = self.lock();
        stored.changes += 1;
        stored.rows.get_mut(id).unwrap().failing_since = since;
        Ok(())
    }

    async fn keeps_failing(&self, last: &Attempt) -> Result<(), HandlerError> {
        self.lock().rows.get_mut(&last.endpoint).unwrap().is_disabled = true;
        Ok(())
    }
}
