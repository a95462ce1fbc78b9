//! The arguments of the commands that choose rows, by their ids or by filters.

use super::Operator;
use crate::values::{error_class, status};
use clap::Args;
use outbox_core::Status;
use uuid::Uuid;

const FILTERS: &str = "Filters";

#[derive(Debug, Default, Args)]
#[command(next_help_heading = FILTERS)]
pub(crate) struct Filter {
    /// Event name, with or without version: orders.order-placed or orders.order-placed.v2
    #[arg(long, value_name = "NAME")]
    pub(crate) event: Option<String>,
    /// The deliveries of this handler, and the rows of its events that it hasn't finished
    #[arg(long, value_name = "ID")]
    pub(crate) handler: Option<String>,
    /// Only rows whose last attempt failed
    #[arg(long)]
    pub(crate) failed: bool,
    /// Class of the last error; with --handler, of that handler's
    #[arg(long, value_name = "CLASS", value_parser = error_class())]
    pub(crate) class: Option<String>,
    /// A part of the last error, as plain and case-sensitive text; with --handler, of that handler's
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) error: Option<String>,
    /// A whole error whose numbers, ids and addresses may differ, or a cause from the console: 'no such order *'
    #[arg(long, value_name = "TEXT")]
    pub(crate) cause: Option<String>,
    /// Ordering key, as printed by `outbox show`
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Aggregate that raised the event: order or order/7
    #[arg(long, value_name = "TYPE[/ID]")]
    pub(crate) aggregate: Option<String>,
    /// Message ID
    #[arg(long, value_name = "UUID")]
    pub(crate) message: Option<String>,
    /// Correlation ID
    #[arg(long, value_name = "ID")]
    pub(crate) correlation: Option<String>,
    /// A header with its value: tenant=acme, or webhook-endpoint=17 for the requests to one endpoint
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) header: Option<String>,
    /// Stored longer ago than this: 90s, 15m, 2h, 7d
    #[arg(long, value_name = "DURATION")]
    pub(crate) older_than: Option<String>,
    /// Stored within this time span
    #[arg(long, value_name = "DURATION")]
    pub(crate) newer_than: Option<String>,
    /// Dead since this time: 2h, '2026-12-01 08:00'
    #[arg(long, value_name = "TIME")]
    pub(crate) dead_since: Option<String>,
    /// Failing for this long, or longer
    #[arg(long, value_name = "DURATION")]
    pub(crate) failing_for: Option<String>,
    /// Relay that claimed the row
    #[arg(long, value_name = "RELAY")]
    pub(crate) claimed_by: Option<String>,
    /// Only the backlog of this handler: its deliveries, and the rows of its events
    #[arg(long, value_name = "ID")]
    pub(crate) waits_for: Option<String>,
    /// Only the rows that have failed for this tenant or webhook endpoint; needs --waits-for
    #[arg(long, value_name = "NAME")]
    pub(crate) tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Status of the row
    #[arg(long, value_name = "STATUS", value_parser = status(), group = "state", help_heading = FILTERS)]
    pub(crate) status: Option<Status>,
    /// Only pending and claimed rows
    #[arg(long, group = "state", help_heading = FILTERS)]
    pub(crate) live: bool,
    /// Only dead letters that were neither skipped nor resolved by a replay
    #[arg(long, group = "state", help_heading = FILTERS)]
    pub(crate) unresolved: bool,
    /// Only dead letters that wait for a decision: unresolved, and not replayed yet
    #[arg(long, group = "state", help_heading = FILTERS)]
    pub(crate) replayable: bool,
    /// Only rows that an operator skipped or processed again as a new event, with the operator and the reason
    #[arg(long, group = "state", help_heading = FILTERS)]
    pub(crate) skipped: bool,
    /// List the oldest rows first
    #[arg(long)]
    pub(crate) oldest_first: bool,
    /// Maximum number of rows, up to 1000
    #[arg(long, value_name = "N", default_value = "50", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
    /// Continue after this row, as printed below the previous page
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    pub(crate) after: Option<i64>,
    /// Include payload and headers
    #[arg(long)]
    pub(crate) payload: bool,
    // Last, because its help heading applies to all arguments after it.
    #[command(flatten)]
    pub(crate) filter: Filter,
}

#[derive(Debug, Args)]
pub(crate) struct Show {
    /// Row ID; that of a delivery is negative
    #[arg(value_name = "ID", required_unless_present = "message", allow_negative_numbers = true)]
    pub(crate) id: Option<i64>,
    /// Find the newest row of this message
    #[arg(long, value_name = "UUID", conflicts_with = "id")]
    pub(crate) message: Option<Uuid>,
    /// Include payload, headers and the results of steps
    #[arg(long)]
    pub(crate) payload: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Replay {
    /// IDs of dead letters; use filters or --all to replay many
    #[arg(value_name = "ID", allow_negative_numbers = true)]
    pub(crate) ids: Vec<i64>,
    /// Replay all dead letters, except those of class uncertain
    #[arg(long)]
    pub(crate) all: bool,
    /// Allow the replay to repeat calls that are uncertain
    #[arg(long)]
    pub(crate) call_again: bool,
    /// With IDs: like --call-again, and also repeat calls that have a stored result, or whose provider would be asked
    #[arg(long)]
    pub(crate) repeat_calls: bool,
    /// List matching dead letters without replaying them
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With filters or --all: the most rows to replay, oldest first [default: all]
    #[arg(long, conflicts_with = "ids", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    #[command(flatten)]
    pub(crate) operator: Operator,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) filter: Filter,
}

#[derive(Debug, Args)]
pub(crate) struct Skip {
    /// Row IDs; filters select dead letters instead
    #[arg(value_name = "ID", allow_negative_numbers = true)]
    #[arg(required = true, conflicts_with_all = ["Filter", "live", "shared", "as_listed", "limit"])]
    pub(crate) ids: Vec<i64>,
    /// With filters: the unfinished rows instead of the dead ones
    #[arg(long)]
    pub(crate) live: bool,
    /// With --handler or --waits-for: also the rows that the handler shares, which no other handler then gets either
    #[arg(long)]
    pub(crate) shared: bool,
    /// With --error or --class: also the rows that `list` shows although their stored error differs
    #[arg(long)]
    pub(crate) as_listed: bool,
    /// List the rows without skipping them
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With filters: the most rows to skip, oldest first [default: all]
    #[arg(long, requires = "Filter", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    #[command(flatten)]
    pub(crate) operator: Operator,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) filter: Filter,
}

#[derive(Debug, Args)]
pub(crate) struct ProcessAgain {
    /// Row IDs
    #[arg(required = true, value_name = "ID", allow_negative_numbers = true)]
    pub(crate) ids: Vec<i64>,
    /// Allow the new event to repeat the calls of steps, and calls that are uncertain
    #[arg(long)]
    pub(crate) call_again: bool,
    #[command(flatten)]
    pub(crate) operator: Operator,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RetryNow {
    /// Row IDs; filters select the rows that wait for a retry instead
    #[arg(value_name = "ID", allow_negative_numbers = true, required = true)]
    #[arg(conflicts_with_all = ["Filter", "limit"])]
    pub(crate) ids: Vec<i64>,
    /// List the rows without making them due
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With filters: the most rows to make due, oldest first [default: all]
    #[arg(long, requires = "Filter", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    /// Skip the confirmation prompt, which appears only with filters
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) filter: Filter,
}

#[derive(Debug, Args)]
pub(crate) struct Release {
    /// Row IDs
    #[arg(required = true, value_name = "ID", allow_negative_numbers = true)]
    pub(crate) ids: Vec<i64>,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}
