//! The events and settings that the services on SQL and on MongoDB share. An event is known by its label, `KEY/NUMBER`.

use crate::{
    HandlerError, OutboxEvent, RelayConfig,
    sensitive::{AlreadyInstalled, KeyRing, Sealed, SealingKey, install},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

const SECRET: &str = "zoë@example.com";

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.step", version = 1)]
pub(crate) struct Step {
    pub(crate) label: String,
    price: String,
    #[outbox(sensitive)]
    email: Sealed<String>,
}

impl Step {
    pub(crate) fn new(label: &str) -> Self {
        Self { label: label.to_owned(), price: "5 €".to_owned(), email: Sealed::new(SECRET.to_owned()) }
    }

    pub(crate) fn check_secret(&self) -> Result<(), HandlerError> {
        assert_eq!(self.email.open().map_err(HandlerError::terminal)?, SECRET);
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.note", version = 1, ordering = none)]
pub(crate) struct Note {
    pub(crate) label: String,
}

impl Note {
    pub(crate) fn new(label: &str) -> Self {
        Self { label: label.to_owned() }
    }
}

pub(crate) fn key_of(label: &str) -> Result<&str, Failure> {
    Ok(label.split_once('/').ok_or("a label is KEY/NUMBER")?.0)
}

pub(crate) fn install_keys() -> Result<(), AlreadyInstalled> {
    install(KeyRing::new(SealingKey::new("2026", &[7; 32])))
}

/// What the handler `shop.mail` does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mail {
    Send,
    SendAndFail,
    Fail,
    Reject,
    Crash,
}

impl Mail {
    pub(crate) fn sends(self) -> bool {
        matches!(self, Self::Send | Self::SendAndFail)
    }

    pub(crate) fn outcome(self) -> Result<(), HandlerError> {
        match self {
            Self::Send => Ok(()),
            Self::Fail | Self::SendAndFail => {
                Err(HandlerError::transient("no answer").retry_after(Duration::from_mins(10)))
            }
            Self::Reject => Err(HandlerError::terminal("no such address")),
            Self::Crash => std::process::exit(9),
        }
    }
}

pub(crate) fn config(name: &str, mail: Mail) -> RelayConfig {
    let mut config = RelayConfig {
        name: name.to_owned(),
        concurrency: 4,
        batch_size: 8,
        poll_max: Duration::from_millis(100),
        ..RelayConfig::default()
    };
    // The committed data grows old.
    (config.retention.dispatched, config.retention.resolved, config.retention.history) =
        (Some(Duration::from_hours(24 * 36_500)), None, None);
    if mail == Mail::Crash {
        config.lease = Duration::from_secs(2);
    }
    config
}
