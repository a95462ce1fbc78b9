//! The unfinished runs of backfills, each with its progress and what it waits for.

use crate::{parts::when, shared::Snapshot, text::number};
use maud::{Html, html};
use outbox_core::operate::BackfillRun;

pub(super) fn table(snapshot: &Snapshot) -> Html {
    let runs = &snapshot.signals.backfills;
    html! {
        @if !runs.is_empty() {
            section.card #backfills {
                div.head { h2 { "Running backfills" } span.muted { "They store events for the rows that already exist" } }
                table.cards {
                    thead { tr {
                        th { "Backfill" } th { "Progress" } th.number { "Rows" } th.number { "Left out" }
                        th { "Waits because" } th { "Started" }
                    } }
                    tbody { @for run in runs { (row(snapshot, run)) } }
                }
            }
        }
    }
}

fn row(snapshot: &Snapshot, run: &BackfillRun) -> Html {
    html! {
        tr {
            th scope="row" { code { (run.name) } }
            td data-title="Progress" {
                progress max="100" value=[run.percent()] aria-label={ "Progress of " (run.name) } {}
            }
            td.number data-title="Rows" {
                (number(run.rows))
                @if let Some(total) = run.total_rows { span.second { "of about " (number(total)) } }
            }
            td.number.zero[run.left_out == 0] data-title="Left out" { (number(run.left_out)) }
            td.error { @if let Some(wait) = &run.wait { div.two-lines { (wait.reason) } } }
            td { (when(run.started_at, snapshot.now())) }
        }
    }
}
