//! Asks a server on a new connection why a statement fails, or has no answer.

use std::time::Duration;

/// The statements for that.
#[derive(Debug)]
#[cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(dead_code))]
pub(crate) struct Probe {
    /// Returns a row if the server can't write.
    pub(crate) read_only: &'static str,
    /// Lists sessions: what each does as `Command`, which is NULL if that is hidden, its statement as `Info`, and for how
    /// many seconds as `Time`.
    pub(crate) sessions: &'static str,
    /// The commands of sessions that work on a statement.
    pub(crate) running: &'static [&'static str],
}

/// The answer.
#[derive(Clone, Debug)]
pub(crate) struct ServerState {
    pub(crate) is_writable: bool,
    /// The running statements, each with its age in seconds. `None` if the login can't see them.
    pub(crate) running: Option<Vec<(String, u64)>>,
}

impl ServerState {
    /// Whether the request with this [`start`] that was sent this long ago can be running. A busy server always has equal
    /// ones that have just begun, so those count only if the request may have waited for a connection.
    pub(crate) fn may_run(&self, start: &str, age: Duration, may_have_waited: bool) -> bool {
        // MySQL counts the changes of the second, not the time.
        let ages = if may_have_waited { 0 } else { 2 }..=age.as_secs() + 1;
        let is_it = |(sql, seconds): &(String, u64)| {
            ages.contains(seconds) && first_words(start).any(|words| sql.contains(words))
        };
        self.running.as_ref().is_none_or(|running| running.iter().any(is_it))
    }

    /// Whether a statement of this login has been running for seconds.
    pub(crate) fn has_slow_statement(&self) -> bool {
        self.running.iter().flatten().any(|(_, seconds)| *seconds >= 3)
    }
}

/// As much of each statement of a request as is needed to recognise it.
pub(crate) fn start(sql: &str) -> String {
    sql.split("; ").map(|sql| &sql[..sql.floor_char_boundary(128)]).collect::<Vec<_>>().join("; ")
}

/// The first words of each statement, as its server shows them: MySQL can drop a comment, and insert values.
fn first_words(start: &str) -> impl Iterator<Item = &str> {
    let start = start.strip_prefix("/*").and_then(|rest| rest.split_once("*/")).map_or(start, |(_, sql)| sql);
    start.split("; ").filter_map(|sql| sql.split(['?', '/']).next()).map(str::trim)
}
