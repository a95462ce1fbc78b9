//! `outbox list`.

use super::{Context, filter};
use crate::{
    args::List,
    failure::{Exit, Failure},
    json,
    table::{Table, cell, optional, optional_time},
};
use outbox_core::{
    RowId,
    operate::{ListPage, ListRequest, ListedRow, StateFilter},
    spi::search_page,
};

/// Maximum number of rows that one statement searches without an index.
pub(super) const MAX_SCAN_ROWS: u32 = 200_000;

pub(super) async fn run(context: &mut Context<'_>, args: &List) -> Result<Exit, Failure> {
    let mut filter = filter::resolve(context, &args.filter).await?;
    filter.state = match args.status {
        Some(status) => StateFilter::Status(status),
        None if args.live => StateFilter::Live,
        None if args.unresolved => StateFilter::Unresolved,
        None if args.replayable => StateFilter::Replayable,
        None if args.skipped => StateFilter::Skipped,
        None => filter.state,
    };
    let request = ListRequest {
        newest_first: !args.oldest_first,
        after: args.after.map(RowId),
        limit: args.limit,
        max_read: Some(MAX_SCAN_ROWS),
        contents: args.payload,
        ..ListRequest::new(&filter)
    };
    let page = search_page(&*context.target.store, &request).await?;
    filter::explain_result(context, &filter, &page.rows);
    let table = if args.skipped { skipped(&page.rows) } else { filter::table(&page.rows) };
    context.print(|| text(&page, &table), || json::page(&page));
    Ok(Exit::Success)
}

/// Builds the table of rows that operators have skipped, with the operator's name and reason for each.
fn skipped(rows: &[ListedRow]) -> Table {
    let mut table = Table::new(&["ID", "EVENT", "HANDLER", "KEY", "SKIPPED (UTC)", "BY", "REASON"]);
    for row in rows {
        table.add(vec![
            row.id.to_string(),
            cell(&row.event_name()),
            optional(row.handler.as_deref()),
            optional(row.ordering_key.as_deref()),
            optional_time(row.resolved_at),
            optional(row.operated_by.as_deref()),
            optional(row.operator_reason.as_deref()),
        ]);
    }
    table.without_empty("HANDLER")
}

fn text(page: &ListPage, table: &Table) -> String {
    let mut lines = vec![if table.is_empty() { "no rows".to_owned() } else { table.text() }];
    for row in &page.rows {
        if let Some(contents) = &row.contents {
            lines.push(format!("payload of {}: {}", row.id, cell(&contents.payload)));
            lines.push(format!("headers of {}: {}", row.id, cell(&contents.headers)));
        }
    }
    lines.extend(page.unreadable.iter().map(|row| cell(&row.error)));
    lines.extend(page.next.map(|next| format!("there may be more rows; continue with --after {next}")));
    lines.join("\n")
}
