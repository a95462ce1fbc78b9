//! The doctor page: runs all checks and shows their findings.

use crate::{
    access::Permission,
    assets::icons::{ALERT, icon},
    context::{Context, Cx},
    failure::Failure,
    filter::show_events,
    layout::{Page, Tab},
    params::link,
    parts::{clock, shows_all, with_code},
    text::{number, plural},
};
use axum::Extension;
use maud::{Html, html};
use outbox_core::doctor::{Diagnosis, DoctorOptions, Finding, Severity, Subject};

/// The most findings that the page shows without grouping them by kind.
const MAX_UNGROUPED_FINDINGS: usize = 5;

pub(crate) async fn show(Extension(cx): Cx) -> Result<Html, Failure> {
    let diagnosis =
        cx.shared.query(|store| async move { store.examine(&DoctorOptions::default()).await }).await?;
    let n = diagnosis.findings.len() as u64;
    let main = html! {
        div.title {
            div {
                h1 { @if n == 0 { "No problems found" } @else { (plural(n, "problem")) " found" } }
                p.lead { "Examined at " (clock(diagnosis.at, diagnosis.at)) "." }
            }
            div.buttons { a.button href="doctor" { "Examine again" } }
        }
        @if n > 0 {
            div.card.findings.doctor {
                @if shows_all(&cx) || diagnosis.findings.len() <= MAX_UNGROUPED_FINDINGS {
                    @for found in &diagnosis.findings { (finding(&cx, found)) }
                } @else {
                    @for findings in diagnosis.groups() { (group(&cx, &findings)) }
                }
            }
        }
        (checks(&diagnosis))
    };
    Ok(Page::fixed("Doctor", Tab::Doctor).show(&cx, &main))
}

/// Renders the worst of a group of diagnosed problems, and counts the rest. In a group of handler outages, up to three
/// are shown, because each has its own cause.
fn group(cx: &Context, findings: &[&Finding]) -> Html {
    let most = if findings.iter().any(|found| found.code == "handler-failing") { 3 } else { 1 };
    let (shown, rest) = findings.split_at(findings.len().min(most));
    html! {
        @for found in shown { (finding(cx, found)) }
        @if !rest.is_empty() {
            p.rest { (number(rest.len() as u64)) " more of this kind. " a href="doctor?all=1" { "Show all problems" } }
        }
    }
}

fn finding(cx: &Context, finding: &Finding) -> Html {
    let tone = if finding.severity == Severity::Error { "bad" } else { "warning" };
    html! {
        div.finding {
            span class={ "sign " (tone) } { (icon(ALERT)) span.unseen { (finding.severity.as_str()) } }
            div {
                h2 { (finding.what) }
                p { (finding.why) "." }
                p.fix { strong { "Fix: " } (with_code(&finding.fix)) }
                p.muted { code { (finding.code) } }
            }
            @if let Some((label, href)) = button(cx, finding) { a.button href=(href) { (label) } }
        }
    }
}

/// Returns the label and URL of the page on which a finding can be inspected or fixed, if there is one.
fn button(cx: &Context, finding: &Finding) -> Option<(String, String)> {
    let Subject { rows, pause, count, has_more, filter, .. } = &finding.subject;
    let ids: Vec<_> = rows.iter().map(ToString::to_string).collect();
    let (label, href) = match finding.code {
        "key-blocked" => ("Show keys", "keys".to_owned()),
        "orphan-leases" if cx.may(Permission::Act) => {
            ("Release…", link("release", ids.iter().map(|id| ("id", &**id))))
        }
        "paused" if cx.may(Permission::Act) => {
            let (_, fields) = super::overview_findings::pause_title(pause.as_ref()?);
            ("Resume…", link("resume", fields))
        }
        "purge-behind" if cx.may(Permission::Purge) => ("Purge…", "purge".to_owned()),
        "handler-missing" => ("Show handlers", "relays".to_owned()),
        "handlers-differ" | "on-dead-differs" => ("Show relays", "relays".to_owned()),
        _ => return filter.as_ref().map(|filter| show_events(filter, *count, !has_more)),
    };
    Some((label.to_owned(), href))
}

fn checks(diagnosis: &Diagnosis) -> Html {
    html! {
        section.card.text {
            h2 { "Checked" }
            p { (diagnosis.checked.join(", ")) "." }
            @if !diagnosis.skipped.is_empty() {
                h2 { "Not checked" }
                ul { @for skipped in &diagnosis.skipped { li { (skipped.what) ": " (skipped.why) } } }
            }
        }
    }
}
