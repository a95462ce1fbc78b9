//! Names the outbox that a task works on, in a process that has several: received events, or shards.
//!
//! A span around each relay would do that for logs, but would also join all its calls into one endless trace.

use crate::printed::shell;
use std::sync::{Arc, LazyLock};
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static CURRENT: Arc<Origin>;
}

/// The outbox from which a log line, a span or a dead letter comes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The schema of the tables, if commands have to name it.
    pub schema: Option<String>,
    /// The prefix of the tables, unless it is empty.
    pub prefix: Option<String>,
    /// The name that `StartOptions::shard` has set.
    pub shard: Option<String>,
}

impl Origin {
    /// Names a set of tables.
    pub fn of_tables(schema: Option<&str>, prefix: &str) -> Self {
        let prefix = (!prefix.is_empty()).then(|| prefix.to_owned());
        Self { schema: schema.map(str::to_owned), prefix, shard: None }
    }

    /// Returns the outbox of the current task. Outside of relays, consumers and monitors, it has no names.
    pub fn current() -> Arc<Self> {
        static UNNAMED: LazyLock<Arc<Origin>> = LazyLock::new(Arc::default);
        CURRENT.try_with(Arc::clone).unwrap_or_else(|_| UNNAMED.clone())
    }

    /// Runs work on these tables, in the shard of the current task unless `self` names one.
    pub fn scope<F: Future>(mut self, work: F) -> TaskLocalFuture<Arc<Self>, F> {
        self.shard = self.shard.or_else(|| Self::current().shard.clone());
        CURRENT.scope(Arc::new(self), work)
    }

    /// Passes the current task's outbox on to work that is spawned.
    pub fn inherit<F: Future>(work: F) -> TaskLocalFuture<Arc<Self>, F> {
        CURRENT.scope(Self::current(), work)
    }

    /// Formats an `outbox` command with the flags for these tables.
    pub(crate) fn command(&self, arguments: &str) -> String {
        command_line(self.schema.as_deref(), self.prefix.as_deref().unwrap_or_default(), arguments)
    }
}

/// Formats an `outbox` command with the flags for a schema and a prefix.
pub fn command_line(schema: Option<&str>, prefix: &str, arguments: &str) -> String {
    let flag = |name: &str, value: Option<&str>| value.map(|value| format!(" --{name} {}", shell(value)));
    let flags = [flag("schema", schema), flag("prefix", Some(prefix).filter(|prefix| !prefix.is_empty()))];
    format!("outbox{} {arguments}", flags.into_iter().flatten().collect::<String>())
}

/// Like the macros of `tracing`, and adds the fields `prefix` and `shard` if the task's outbox has them: `log!(warn, id, "text")`.
#[doc(hidden)]
#[macro_export]
macro_rules! __log {
    ($level:ident, $($fields:tt)+) => {
        tracing::$level!(
            prefix = $crate::spi::Origin::current().prefix.as_deref(),
            shard = $crate::spi::Origin::current().shard.as_deref(),
            $($fields)+
        )
    };
}

pub use __log as log;

#[cfg(test)]
mod tests {
    use super::command_line;

    #[test]
    fn a_command_names_its_tables_and_survives_a_shell() {
        let odd = command_line(Some("my app's"), "x_", "skip 1");
        assert_eq!(odd, r"outbox --schema 'my app'\''s' --prefix x_ skip 1");
        assert_eq!(command_line(None, "", "status"), "outbox status");
    }
}
