//! The per-request state that pages and actions receive.

use crate::{
    access::{Action, Operator, Permission},
    failure::Failure,
    filter::WEBHOOKS,
    params::Params,
    shared::{CachedSnapshot, Shared, Snapshot},
};
use axum::{
    Extension,
    http::{HeaderMap, StatusCode, header::COOKIE},
};
use cookie::Cookie;
use outbox_core::operate::HeaderFilter;
use std::sync::Arc;

/// The axum extractor for the request's [`Context`].
pub(crate) type Cx = Extension<Arc<Context>>;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) shared: Arc<Shared>,
    pub(crate) operator: Operator,
    pub(crate) preferences: Preferences,
    /// The query string.
    pub(crate) params: Params,
    /// The relative link to the overview.
    pub(crate) base: &'static str,
    /// The URL of this page, relative to the overview. `None` for the response to a POST, which can't be reopened.
    pub(crate) address: Option<String>,
    pub(crate) cached: CachedSnapshot,
}

impl Context {
    /// Returns the cached status of the outbox, which is stale while the database is unreachable. Fails if no status
    /// has been read yet.
    pub(crate) fn snapshot(&self) -> Result<&Snapshot, Failure> {
        match (&self.cached.snapshot, &self.cached.failure) {
            (Some(snapshot), _) => Ok(snapshot),
            (None, failure) => Err(failure.clone().unwrap_or_else(Failure::timeout)),
        }
    }

    /// Runs a write in its own task, so that it completes even if the browser disconnects. `change` must
    /// [report](Self::report) the write for the audit trail.
    pub(crate) async fn change<T, F>(
        self: &Arc<Self>,
        change: impl FnOnce(Arc<Self>) -> F,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let cx = self.clone();
        self.shared.query(|_| change(cx)).await.map_err(Failure::for_write)
    }

    /// Reports something that the operator did, for the audit trail.
    pub(crate) fn report(&self, verb: &'static str, target: &str, reason: Option<&str>) {
        let by = self.operator.name();
        tracing::info!(target: "outbox::audit", by, verb, event = target, reason);
        if let Some(hook) = &self.shared.settings.on_action {
            hook(&Action { by, verb, target, reason });
        }
    }

    pub(crate) fn may(&self, permission: Permission) -> bool {
        self.operator.has(permission)
    }

    /// Requires the permission for payloads if `params` select events by a header other than the tenant or the endpoint of a
    /// webhook, because the result confirms a guessed value. Resuming needs none: each operator sees what is paused.
    pub(crate) fn permit_headers(&self, path: &str, params: &Params) -> Result<(), Failure> {
        let mut headers = params.all("header").filter_map(|text| text.parse::<HeaderFilter>().ok());
        if path == "/resume" || headers.all(|header| header.is_tenant() || header.name() == WEBHOOKS.header) {
            return Ok(());
        }
        self.require(Permission::SeePayloads).map_err(|failure| {
            let why = "Only those who may see payloads can select events by a header other than tenant and webhook-endpoint.";
            Failure { text: format!("{why} {}", failure.text), ..failure }
        })
    }

    /// Fails with 403 Forbidden if the operator lacks the permission.
    pub(crate) fn require(&self, permission: Permission) -> Result<(), Failure> {
        if self.may(permission) {
            return Ok(());
        }
        let text = if self.shared.settings.is_command {
            format!("To allow it, stop outbox web and start it again with {}.", permission.flag())
        } else {
            let name = self.operator.name();
            format!(
                "{name} has no right to do this. The application grants it with Operator::{}.",
                permission.method()
            )
        };
        Err(Failure::new(StatusCode::FORBIDDEN, "Not permitted", text))
    }
}

/// The operator's display preferences, stored in the console's only cookie.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preferences {
    pub(crate) is_local: bool,
    /// The colour theme, `light` or `dark`; `None` follows the system.
    pub(crate) theme: Option<&'static str>,
    pub(crate) no_shortcuts: bool,
}

pub(crate) const PREFERENCES_COOKIE: &str = "outbox_view";

impl Preferences {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
        let own = cookies
            .flat_map(Cookie::split_parse)
            .flatten()
            .find(|cookie| cookie.name() == PREFERENCES_COOKIE);
        own.map_or_default(|cookie| Self::parse(cookie.value()))
    }

    fn parse(text: &str) -> Self {
        let has = |word: &str| text.split('.').any(|part| part == word);
        let theme = ["light", "dark"].into_iter().find(|theme| has(theme));
        Self { is_local: has("local"), theme, no_shortcuts: has("nokeys") }
    }

    /// Serialises the preferences as a cookie value.
    pub(crate) fn text(self) -> String {
        let words = [self.is_local.then_some("local"), self.theme, self.no_shortcuts.then_some("nokeys")];
        let words: Vec<_> = words.into_iter().flatten().collect();
        if words.is_empty() { "default".to_owned() } else { words.join(".") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cookie_keeps_the_view() {
        for (is_local, theme, no_shortcuts) in [(false, None, false), (true, Some("dark"), true)] {
            let preferences = Preferences { is_local, theme, no_shortcuts };
            let mut headers = HeaderMap::new();
            headers
                .insert(COOKIE, format!("a=b; {PREFERENCES_COOKIE}={}", preferences.text()).parse().unwrap());
            assert_eq!(Preferences::of(&headers), preferences);
        }
    }
}
