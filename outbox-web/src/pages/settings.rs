//! The page of display preferences. They are stored in one cookie that holds nothing else.

use crate::{
    context::{Cx, PREFERENCES_COOKIE, Preferences},
    failure::Failure,
    layout::{Page, Tab},
    params::Params,
};
use axum::{
    Extension, Form,
    http::header::SET_COOKIE,
    response::{IntoResponse, Redirect},
};
use cookie::{Cookie, SameSite, time::Duration};
use maud::{Html, html};

const THEMES: [(&str, &str); 3] = [("system", "Like the system"), ("light", "Light"), ("dark", "Dark")];
const TIMES: [(&str, &str); 2] = [("utc", "UTC"), ("local", "Local time of this browser")];
const KEYS: [(&str, &str); 2] = [("on", "On: / moves to the search field"), ("off", "Off")];

pub(crate) async fn show(Extension(cx): Cx) -> Html {
    let preferences = cx.preferences;
    let main = html! {
        h1 { "Settings" }
        p.lead { "For this browser." }
        form.card.text method="post" action="settings" {
            (choice("time", "Times", &TIMES, if preferences.is_local { "local" } else { "utc" }))
            (choice("theme", "Colours", &THEMES, preferences.theme.unwrap_or("system")))
            (choice("keys", "Shortcut", &KEYS, if preferences.no_shortcuts { "off" } else { "on" }))
            button.primary { "Save" }
        }
    };
    Page::fixed("Settings", Tab::Other).show(&cx, &main)
}

fn choice(name: &str, title: &str, options: &[(&str, &str)], chosen: &str) -> Html {
    html! {
        fieldset {
            legend { (title) }
            @for (value, text) in options {
                label { input type="radio" name=(name) value=(value) checked[*value == chosen]; " " (text) }
            }
        }
    }
}

/// Stores the submitted preferences in the cookie, and redirects to the page that had the form.
pub(crate) async fn change(
    Extension(cx): Cx,
    Form(fields): Form<Vec<(String, String)>>,
) -> Result<impl IntoResponse, Failure> {
    let fields = Params(fields);
    let mut preferences = cx.preferences;
    if let Some(time) = fields.get("time") {
        preferences.is_local = time == "local";
    }
    if let Some(theme) = fields.get("theme") {
        preferences.theme = ["light", "dark"].into_iter().find(|known| *known == theme);
    }
    if let Some(keys) = fields.get("keys") {
        preferences.no_shortcuts = keys == "off";
    }
    // Without a `Path` attribute, the browser sends the cookie only to the console.
    let cookie = Cookie::build((PREFERENCES_COOKIE, Preferences::text(preferences)))
        .max_age(Duration::days(365))
        .same_site(SameSite::Lax)
        .to_string();
    let back = fields.get("back").filter(|back| back.starts_with("./")).unwrap_or("settings");
    Ok(([(SET_COOKIE, cookie)], Redirect::to(back)))
}
