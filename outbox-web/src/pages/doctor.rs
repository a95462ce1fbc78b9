//! Is the installation sound?

use crate::{
    access::Right,
    assets::icons::{ALERT, icon},
    context::{Context, Cx},
    failure::Failure,
    layout::{Page, Tab},
    params::link,
    parts::{clock, with_code},
    text::plural,
};
use axum::Extension;
use maud::{Markup, html};
use outbox_seaorm::doctor::{Diagnosis, DoctorOptions, Finding, Severity, Subject, examine};

pub(crate) async fn show(Extension(cx): Cx) -> Result<Markup, Failure> {
    let diagnosis =
        cx.shared.ask(|store| async move { examine(&store, &DoctorOptions::default()).await }).await?;
    let n = diagnosis.findings.len() as u64;
    let main = html! {
        div.title {
            div {
                h1 { @if n == 0 { "No problems found" } @else { (plural(n, "problem")) " found" } }
                p.lead { "Examined at " (clock(diagnosis.at, diagnosis.at)) "." }
            }
            div.buttons { a.button href="doctor" { "Examine again" } }
        }
        @if n > 0 { div.card.findings.doctor { @for found in &diagnosis.findings { (finding(&cx, found)) } } }
        (checks(&diagnosis))
    };
    Ok(Page::fixed("Doctor", Tab::Doctor).show(&cx, &main))
}

fn finding(cx: &Context, finding: &Finding) -> Markup {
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

/// The page on which the finding can be fixed, if there is one.
fn button(cx: &Context, finding: &Finding) -> Option<(&'static str, String)> {
    let Subject { event, class, rows, pause, .. } = &finding.subject;
    let event = event.as_ref().map(ToString::to_string);
    let of_event = |state: &str| {
        let event = event.as_deref().map(|event| ("event", event));
        link("events", [("state", state)].into_iter().chain(event))
    };
    let ids: Vec<_> = rows.iter().map(ToString::to_string).collect();
    Some(match finding.code {
        "dead-letters" | "messages-missed" | "partition-rewound" => {
            let class = class.map(|class| ("class", class.as_str()));
            (
                "Show dead letters",
                link("events", event.as_deref().map(|event| ("event", event)).into_iter().chain(class)),
            )
        }
        "key-blocked" => ("Show keys", "keys".to_owned()),
        "event-unroutable" => ("Show events", of_event("waiting")),
        "late" => ("Show events", of_event("ready")),
        "failing" => ("Show events", of_event("retrying")),
        "orphan-leases" if cx.may(Right::Act) => {
            ("Release…", link("release", ids.iter().map(|id| ("id", &**id))))
        }
        "orphan-leases" => ("Show events", of_event("expired")),
        "paused" if cx.may(Right::Act) => {
            let (_, fields) = super::overview_findings::pause_title(pause.as_ref()?);
            ("Resume…", link("resume", fields))
        }
        "purge-behind" if cx.may(Right::Purge) => ("Purge…", "purge".to_owned()),
        "handler-missing" => ("Show handlers", "relays".to_owned()),
        "handlers-differ" | "on-dead-differs" | "old-relays" => ("Show relays", "relays".to_owned()),
        _ => return None,
    })
}

fn checks(diagnosis: &Diagnosis) -> Markup {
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
