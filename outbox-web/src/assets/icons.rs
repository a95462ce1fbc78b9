//! Icons, as SVG paths in a 16 × 16 view box.

use maud::{Html, html};

pub(crate) const BOX: &str = "M8 1.5 14 5v6l-6 3.5L2 11V5zM2 5l6 3.5L14 5M8 8.5v6";
pub(crate) const ALERT: &str = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13zM8 4.8v3.7M8 11.1v.1";
pub(crate) const PLUG: &str = "M5.5 1.5v3M10.5 1.5v3M3.5 4.5h9v3a4.5 4.5 0 0 1-9 0zM8 12v2.5";
pub(crate) const PAUSE: &str = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13zM6.4 5.8v4.4M9.6 5.8v4.4";
pub(crate) const CLOCK: &str = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13zM8 4.5V8l2.4 1.4";
pub(crate) const REPLAY: &str = "M13.5 8a5.5 5.5 0 1 1-1.6-3.9M13.5 1.6v3h-3";
pub(crate) const SKIP: &str = "M3.5 3.5 9 8l-5.5 4.5zM12.5 3.5v9";
pub(crate) const CHECK: &str = "M3 8.5l3.2 3.2L13 5";
pub(crate) const CROSS: &str = "M4 4l8 8M12 4l-8 8";
pub(crate) const EYE: &str =
    "M1.5 8S4 3.5 8 3.5 14.5 8 14.5 8 12 12.5 8 12.5 1.5 8 1.5 8zM8 6a2 2 0 1 0 0 4a2 2 0 0 0 0-4z";

pub(crate) fn icon(path: &'static str) -> Html {
    html! {
        svg.icon viewBox="0 0 16 16" aria-hidden="true" { path d=(path) {} }
    }
}
