//! The command line. Doc comments are the help texts that operators read.

// A flag is a bool.
#![allow(clippy::struct_excessive_bools)]

mod hyphens;
mod rows;

pub(crate) use hyphens::with_joined_values;
pub(crate) use rows::{Filter, List, ProcessAgain, Release, Replay, RetryNow, Show, Skip};

use crate::values::{Moment, TimeSpan, all_versions, backend, until};
use clap::{Args, Parser, Subcommand};
use outbox_core::operate::HeaderFilter;
use sea_orm::DbBackend;

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  problems found, or an action was refused
  2  invalid arguments
  3  database error
  4  output could not be written";

/// Inspect and repair a transactional outbox
#[derive(Debug, Parser)]
#[command(name = "outbox", bin_name = "outbox", version, arg_required_else_help = true, max_term_width = 120)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// postgres://, mysql://, sqlite:// or mongodb:// URL; other users can see a password here, but not in the environment
    #[arg(long, global = true, env = "DATABASE_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) database_url: Option<String>,
    /// Schema of the outbox tables; on MySQL the database [default: that of the connection]
    #[arg(long, global = true, env = "OUTBOX_SCHEMA", value_name = "NAME")]
    pub(crate) schema: Option<String>,
    /// Prefix of the table names, such as in_ for those of a consumer
    #[arg(long, global = true, env = "OUTBOX_PREFIX", value_name = "TEXT")]
    pub(crate) prefix: Option<String>,
    /// Maximum time to wait for a connection
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s")]
    pub(crate) timeout: TimeSpan,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show backlog, dead letters, blocked keys, pauses and live relays
    Status,
    /// List events with the handlers and publications of the live relays
    Events,
    /// List handlers with their backlog, lag and dead letters, also those that no relay runs
    Handlers,
    /// List rows, newest first
    List(List),
    /// Show a row with its failed attempts and replays
    Show(Show),
    /// Deliver dead letters again to the handlers that haven't succeeded
    #[command(after_help = "\
Examples:
  outbox replay 17 --reason 'mail server is back'
  outbox replay --event orders.order-placed --class timeout --dry-run")]
    Replay(Replay),
    /// Process dispatched events or dead letters again, as new events. This repeats the effects of all handlers
    ProcessAgain(ProcessAgain),
    /// Publish delivered events again, for example after a topic was lost. Their handlers don't run again
    #[command(after_help = "\
Example:
  outbox publish-again --publication broker.orders --since 2026-12-01T08:00:00Z --dry-run")]
    PublishAgain(PublishAgain),
    /// Give one handler past events, for example a new search index. This repeats its effects
    CatchUp(CatchUp),
    /// Store events for the rows that already exist in a table, or list or cancel such runs
    Backfill {
        #[command(subcommand)]
        action: BackfillAction,
    },
    /// Resolve rows without delivering them, which unblocks their ordering keys
    Skip(Skip),
    /// End the backoff of pending rows
    RetryNow(RetryNow),
    /// Release rows whose relay is gone; rows with a live lease are refused
    Release(Release),
    /// Delete old dispatched rows, resolved dead letters or failed attempts
    Purge(Purge),
    /// Delete the events about one person, except those that handlers are still owed
    #[command(after_help = "\
Examples:
  outbox erase --aggregate customer/7 --wait
  outbox erase --header customer=7 --header tenant=acme --dry-run")]
    Erase(Erase),
    /// Pause delivery of everything, one event, one handler or one customer
    Pause(Pause),
    /// End a pause
    Resume(PauseTarget),
    /// Forget a program that was removed for good, so that no event waits for its handlers
    Forget {
        /// Name of the program, as `outbox doctor` prints it
        #[arg(allow_hyphen_values = true)]
        program: String,
        /// Also retire the handlers that no other program has, so that they lose their events
        #[arg(long)]
        retire: bool,
        /// Skip the confirmation prompt, which appears if deliveries would be deleted
        #[arg(long)]
        yes: bool,
    },
    /// Retire a handler that was removed for good: delete its deliveries, and keep no more events for it
    Retire(Retire),
    /// Find problems and suggest how to fix them
    Doctor(Doctor),
    /// Create or update the tables, print the SQL for that, or list applied migrations
    Migrate(Migrate),
    /// Serve the console for the browser
    #[cfg(feature = "web")]
    #[command(after_help = "\
Examples:
  outbox web --write
  ssh -t -L 4780:127.0.0.1:4780 db-host outbox web    # from another machine")]
    Web(Web),
}

#[derive(Debug, Args)]
pub(crate) struct Operator {
    /// Operator name to store [default: your user name on this machine]
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Reason to store
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PublishAgain {
    /// ID of the publication
    #[arg(long, value_name = "ID")]
    pub(crate) publication: String,
    /// Only this event, in all versions
    #[arg(long, value_name = "NAME", value_parser = all_versions())]
    pub(crate) event: Option<String>,
    /// Events that were published since this time: 2026-12-01, '2026-12-01 08:00' (UTC), or 2h for two hours ago
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Moment,
    /// Events that were published until the end of this second or day. A key can then end on an old event
    #[arg(long, value_name = "TIME", value_parser = until)]
    pub(crate) until: Option<Moment>,
    /// Maximum number of events; if there are more, nothing is published
    #[arg(long, value_name = "N", default_value = "10000", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) limit: u32,
    /// Count the events without publishing them
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) operator: Operator,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct CatchUp {
    /// ID of the handler or publication
    #[arg(long, value_name = "ID")]
    pub(crate) handler: String,
    /// Only this event, in all versions
    #[arg(long, value_name = "NAME", value_parser = all_versions())]
    pub(crate) event: Option<String>,
    /// Only the events with this header, such as webhook-endpoint=17
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) header: Option<HeaderFilter>,
    /// Events that were dispatched since this time: 2026-12-01, '2026-12-01 08:00' (UTC), or 7d for a week ago
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Moment,
    /// Events that were dispatched until the end of this second or day. A key can then end on an old event
    #[arg(long, value_name = "TIME", value_parser = until)]
    pub(crate) until: Option<Moment>,
    /// Only the received events that were stored before the handler existed
    #[arg(long)]
    pub(crate) unhandled: bool,
    /// Also deliver the events that the handler has had, which repeats their effects
    #[arg(long)]
    pub(crate) repeat: bool,
    /// Count the events without delivering them
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) operator: Operator,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackfillAction {
    /// List the backfills of the relays, with the progress of their latest runs
    List,
    /// Start a run at the first row, which replaces any earlier run. The service does the work
    Start {
        /// Name of the backfill
        name: String,
        /// Show the progress until the last events are handled, and fail if rows are missing or the run has dead letters
        #[arg(long)]
        wait: bool,
        /// Operator name to store [default: your user name on this machine]
        #[arg(long, value_name = "NAME")]
        by: Option<String>,
    },
    /// End a run, or accept the rows that a finished run has left out
    Cancel {
        /// Name of the backfill
        name: String,
        /// Operator name to store [default: your user name on this machine]
        #[arg(long, value_name = "NAME")]
        by: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Erase {
    /// The aggregate that raised the events, such as customer/7
    #[arg(long, value_name = "TYPE/ID", required_unless_present = "header")]
    pub(crate) aggregate: Option<String>,
    /// A header of the events, such as customer=7. Repeat it to select a tenant or a source: tenant=acme
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) header: Vec<HeaderFilter>,
    /// Wait for the events that are still owed to a handler, for 5m or this long
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m")]
    pub(crate) wait: Option<TimeSpan>,
    /// Also delete scheduled events, which are never delivered then
    #[arg(long)]
    pub(crate) delete_scheduled: bool,
    /// Also delete dead letters, which can't be replayed then
    #[arg(long)]
    pub(crate) delete_dead_letters: bool,
    /// Also delete the matches that lack the tenant or source of --header, which can be someone else's
    #[arg(long, requires = "header")]
    pub(crate) delete_without_header: bool,
    /// Count the events without deleting them
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Retire {
    /// ID of the handler or publication
    pub(crate) handler: String,
    /// Only for this event, in all versions; write its name without one
    #[arg(long, value_name = "NAME")]
    pub(crate) event: Option<String>,
    /// Operator name to store [default: your user name on this machine]
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Purge {
    /// Delete only what was finished longer ago than this: 90s, 15m, 2h, 7d
    #[arg(long, value_name = "DURATION")]
    pub(crate) older_than: TimeSpan,
    /// Delete resolved dead letters instead of dispatched rows
    #[arg(long, conflicts_with = "history")]
    pub(crate) resolved: bool,
    /// Delete failed attempts of finished rows, and receipts of deleted rows, instead of dispatched rows
    #[arg(long)]
    pub(crate) history: bool,
    /// Append the rows to this file as JSON Lines before deleting them; from then on, purges without an archive are refused
    #[arg(long, value_name = "FILE", conflicts_with = "history")]
    pub(crate) archive: Option<std::path::PathBuf>,
    /// End the archive: this purge and later ones delete rows without a copy
    #[arg(long, conflicts_with_all = ["archive", "history"])]
    pub(crate) without_archive: bool,
    /// Maximum number of deletions
    #[arg(long, value_name = "N", default_value = "100000", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
    /// Count what would be deleted without deleting it
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
#[group(id = "target", required = true, multiple = false)]
pub(crate) struct PauseTarget {
    /// All delivery
    #[arg(long, group = "target")]
    pub(crate) all: bool,
    /// One event, in all versions; with *, each known one that matches
    #[arg(long, value_name = "NAME", value_parser = all_versions(), group = "target")]
    pub(crate) event: Option<String>,
    /// One handler; with *, each known one that matches
    #[arg(long, value_name = "ID", group = "target")]
    pub(crate) handler: Option<String>,
    /// The events with this header, such as tenant=acme or webhook-endpoint=17
    #[arg(long, value_name = "NAME=VALUE", group = "target")]
    pub(crate) header: Option<HeaderFilter>,
}

#[derive(Debug, Args)]
pub(crate) struct Pause {
    #[command(flatten)]
    pub(crate) target: PauseTarget,
    #[command(flatten)]
    pub(crate) operator: Operator,
    /// Skip the confirmation prompt of --all
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// How long your relays keep dispatched rows; reports rows that are a day older
    #[arg(long, value_name = "DURATION", default_value = "7d")]
    pub(crate) retention: TimeSpan,
    /// Report transactions that are open for longer than this
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub(crate) long_transaction: TimeSpan,
    /// Report rows that have been due for longer than this
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub(crate) late: TimeSpan,
    /// Print every finding in full, instead of the worst of each kind
    #[arg(long)]
    pub(crate) all: bool,
}

#[cfg(feature = "web")]
#[derive(Debug, Args)]
pub(crate) struct Web {
    /// Address to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:4780")]
    pub(crate) listen: std::net::SocketAddr,
    /// Allow changes: replay, skip, pause, purge and so on
    #[arg(long)]
    pub(crate) write: bool,
    /// Allow payloads to be shown
    #[arg(long)]
    pub(crate) payload: bool,
    /// Operator name to store [default: your user name on this machine]
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Serve /metrics to Prometheus without a login. It shows names of events and counts
    #[arg(long)]
    pub(crate) metrics: bool,
    /// Host name to accept from other machines, besides IP addresses. The console has no TLS, so prefer an SSH tunnel
    #[arg(long, value_name = "NAME")]
    pub(crate) allow_remote: Option<String>,
    /// Token of the address, at least 32 letters and digits; prefer the environment [default: a new one at each start]
    #[arg(long, env = "OUTBOX_WEB_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Migrate {
    #[command(subcommand)]
    pub(crate) action: MigrateAction,
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum MigrateAction {
    /// Create the tables or update them to this version
    Up,
    /// List migrations and where they are recorded
    Status,
    /// Print the SQL that creates or updates the tables, without connecting to a database
    Sql {
        /// Kind of database
        #[arg(value_name = "DATABASE", value_parser = backend())]
        backend: DbBackend,
        /// Print only what tables of this format lack; an upgrade of SQLite needs it
        #[arg(long, value_name = "FORMAT")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(outbox_seaorm::migration::TABLE_FORMAT)))]
        from: Option<u32>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }
}
