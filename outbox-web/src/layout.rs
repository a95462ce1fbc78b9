//! The layout that all pages share: header, navigation and footer.

use crate::{
    access::Permission,
    assets::{
        css_name,
        icons::{BOX, icon},
        js_name,
    },
    context::Context,
    failure::Failure,
    parts::{clock, command, hidden},
    text::at_least,
};
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{DOCTYPE, Html, html};
use outbox_core::{operate::EventSignals, spi::visible};

/// The entries of the navigation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Overview,
    Events,
    Blocked,
    Relays,
    Doctor,
    /// A page that belongs to no navigation entry.
    Other,
}

const TABS: [(Tab, &str, &str); 5] = [
    (Tab::Overview, "", "Overview"),
    (Tab::Events, "events", "Events"),
    (Tab::Blocked, "keys", "Blocked keys"),
    (Tab::Relays, "relays", "Relays"),
    (Tab::Doctor, "doctor", "Doctor"),
];

pub(crate) struct Page<'a> {
    pub(crate) title: &'a str,
    pub(crate) tab: Tab,
    /// Whether the browser script polls the page for updates. Otherwise only the header is kept up to date.
    pub(crate) is_live: bool,
    /// When an event list was opened. The browser script polls for dead letters since that time.
    pub(crate) opened: Option<DateTime<Utc>>,
}

impl<'a> Page<'a> {
    /// Creates a page that refreshes itself while it is open.
    pub(crate) fn live(title: &'a str, tab: Tab) -> Self {
        Self { title, tab, is_live: true, opened: None }
    }

    /// Creates a page whose content isn't refreshed.
    pub(crate) fn fixed(title: &'a str, tab: Tab) -> Self {
        Self { is_live: false, ..Self::live(title, tab) }
    }

    pub(crate) fn show(&self, cx: &Context, main: &Html) -> Html {
        let preferences = cx.preferences;
        let poll = (!self.is_live).then(|| format!("{}settings", cx.base));
        let opened = self.opened.map(|at| at.to_rfc3339_opts(SecondsFormat::Micros, true));
        let app = cx.shared.settings.name.as_ref();
        let app = app.map_or_default(|(name, environment)| format!(" · {name} {environment}"));
        let page = html! {
            (DOCTYPE)
            html lang="en" data-time=[preferences.is_local.then_some("local")] data-theme=[preferences.theme]
                data-keys=[preferences.no_shortcuts.then_some("off")] {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) (app) " · Outbox" }
                    link rel="icon" href={ (cx.base) "icon.svg" };
                    link rel="stylesheet" href={ (cx.base) (css_name()) };
                    script src={ (cx.base) (js_name()) } defer {}
                }
                body data-poll=[poll] data-opened=[opened] {
                    a.jump href="#main" { "Skip to content" }
                    (header(cx, self))
                    main #main tabindex="-1" {
                        (notice(cx))
                        (main)
                    }
                    (footer(cx))
                }
            }
        };
        with_visible_texts(page)
    }
}

/// Escapes control characters in the page's text, including bidirectional ones, which could reverse or hide text.
/// Attributes keep them, so forms send back the stored values. Text and attributes are already HTML-escaped, so each
/// `<` begins a tag and each `>` ends one.
fn with_visible_texts(page: Html) -> Html {
    let page = page.into_string();
    let mut shown = String::with_capacity(page.len());
    for part in page.split_inclusive('>') {
        let (text, tag) = part.split_at(part.find('<').unwrap_or(part.len()));
        shown.push_str(&visible(&text.replace("\r\n", "\n")));
        shown.push_str(tag);
    }
    Html::from_already_escaped(shown)
}

fn header(cx: &Context, page: &Page<'_>) -> Html {
    html! {
        header {
            a.brand href=(cx.base) { (icon(BOX)) " Outbox" }
            @if let Some((name, environment)) = &cx.shared.settings.name {
                span.app { (name) " " span.environment { (environment) } }
            }
            nav aria-label="Main" {
                @for (own, path, title) in TABS {
                    a href={ (cx.base) (path) } aria-current=[(own == page.tab).then_some("page")] {
                        (title) (badge(cx, own))
                    }
                }
            }
            form.search role="search" action={ (cx.base) "find" } {
                input #find type="search" name="q" placeholder="Find id, name, key…" aria-label="Find aggregate, id, message, name or key";
                kbd aria-hidden="true" { "/" }
            }
            (status(cx, page))
            (time_switch(cx, if cx.preferences.is_local { "Local" } else { "UTC" }))
            a.operator href={ (cx.base) "settings" } title="Settings" {
                (cx.operator.name())
                @if !cx.may(Permission::Act) { " " span.muted { "(read only)" } }
            }
        }
        (tables(cx))
    }
}

/// Renders the badge of a navigation tab: the number of dead letters or of blocked keys.
fn badge(cx: &Context, tab: Tab) -> Html {
    let signals = cx.cached.snapshot.as_ref().map(|snapshot| &snapshot.signals);
    let (id, class, n, is_complete) = match (tab, signals) {
        (Tab::Events, Some(signals)) => {
            ("n-events", "bad", signals.total(EventSignals::dead_letters), signals.has_all_dead())
        }
        (Tab::Blocked, Some(signals)) => {
            ("n-blocked", "waiting", signals.blocked.keys(), signals.blocked.is_complete)
        }
        _ => return html! {},
    };
    html! {
        span id=(id) data-live {
            @if n > 0 { " " span class={ "badge " (class) } { (at_least(n, is_complete)) } }
        }
    }
}

fn status(cx: &Context, page: &Page<'_>) -> Html {
    html! {
        span #status data-live {
            @if cx.cached.failure.is_some() { span.dot {} "No data" }
            // The rows of a list stay in place.
            @else if page.opened.is_some() { span.script { "Counts refresh" } }
            @else if page.is_live { span.script { "Auto-refresh" } }
        }
    }
}

/// Renders the links that switch between the service's own events and received events.
fn tables(cx: &Context) -> Html {
    let shared = &cx.shared;
    let (own, received) = if shared.is_received {
        (format!("{}../", cx.base), cx.base.to_owned())
    } else {
        (cx.base.to_owned(), format!("{}received/", cx.base))
    };
    html! {
        @if shared.settings.has_received {
            nav.tables aria-label="Tables" {
                a href=(own) aria-current=[(!shared.is_received).then_some("true")] { "Own events" }
                a href=(received) aria-current=[shared.is_received.then_some("true")] { "Received events" }
            }
        }
    }
}

/// Renders a banner with the time of the shown data if the cached outbox status couldn't be refreshed.
fn notice(cx: &Context) -> Html {
    html! {
        div #notice role="alert" data-live {
            @if let Some(failure) = &cx.cached.failure {
                p {
                    (failure.title) ". "
                    @if let Some(snapshot) = &cx.cached.snapshot {
                        "You are seeing the state of " (clock(snapshot.signals.at, snapshot.signals.at)) ". "
                    }
                    "Trying again every 5 s."
                }
            }
        }
    }
}

/// Renders a button that switches between UTC and local time.
fn time_switch(cx: &Context, text: &str) -> Html {
    let next = if cx.preferences.is_local { "utc" } else { "local" };
    let back = cx.address.as_deref().unwrap_or("./events");
    html! {
        form.time method="post" action={ (cx.base) "settings" } {
            (hidden([("time", next), ("back", back)]))
            button.link { (text) }
        }
    }
}

fn footer(cx: &Context) -> Html {
    let database = cx.shared.settings.database.as_deref();
    html! {
        footer {
            div {
                @if cx.preferences.is_local {
                    "All times are local" span data-zone {} " (database clock). " (time_switch(cx, "Show UTC"))
                } @else {
                    "All times are UTC (database clock). " (time_switch(cx, "Show local time"))
                }
            }
            div { @if let Some(database) = database { (database) " · " } "outbox " (env!("CARGO_PKG_VERSION")) }
        }
    }
}

/// Renders the error page for a failed request.
pub(crate) fn failed(cx: &Context, failure: &Failure) -> Html {
    // The script opens the page again when the database is back.
    let is_opened_again = failure.is_outage() && cx.address.is_some();
    let main = html! {
        h1 data-away[is_opened_again] { (failure.title) }
        p.lead { (failure.text) }
        @if let Some(arguments) = failure.command { (command(&cx.shared.store.command(arguments))) }
        @if let Some(id) = failure.event { p { a.button href={ (cx.base) "events/" (id) } { "Show event " (id) } } }
        p { a href=(cx.base) { "Overview" } }
    };
    Page { is_live: is_opened_again, ..Page::fixed(&failure.title, Tab::Other) }.show(cx, &main)
}
