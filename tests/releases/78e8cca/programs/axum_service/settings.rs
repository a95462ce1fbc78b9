//! The settings of the service. README.md lists their environment variables.

use config::{Config, ConfigError, Environment};
use outbox_seaorm::RelayConfig;
use serde::Deserialize;

#[derive(Clone, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub database_url: Option<String>,
    pub address: String,
    /// Where Prometheus can scrape this process. It is a port of its own, so that customers can't reach it.
    pub metrics_address: Option<String>,
    /// The beginning of the links in mails.
    pub public_url: String,
    /// The name under which everybody may use the console. Without it, the console is closed.
    pub operator: Option<String>,
    /// When the sales report is sent, as a cron expression in UTC.
    pub report_schedule: String,
    pub outbox: RelayConfig,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            database_url: None,
            address: "127.0.0.1:3000".to_owned(),
            metrics_address: None,
            public_url: "http://127.0.0.1:3000".to_owned(),
            operator: None,
            report_schedule: "0 0 * * *".to_owned(),
            outbox: RelayConfig::default(),
        }
    }
}

impl Settings {
    pub fn from_environment() -> Result<Self, ConfigError> {
        Self::from_variables(Environment::default())
    }

    /// Two underscores separate the parts of a nested key, as in `OUTBOX__RETRY__CAP`.
    pub fn from_variables(variables: Environment) -> Result<Self, ConfigError> {
        Config::builder().add_source(variables.separator("__")).build()?.try_deserialize()
    }
}
