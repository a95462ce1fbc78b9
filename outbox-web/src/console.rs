//! The console's settings and routes.

use crate::{
    access::Action,
    actions, assets,
    failure::Failure,
    guard,
    history::History,
    metrics, pages,
    shared::{Settings, Shared},
};
use axum::{
    Router,
    middleware::{from_fn, from_fn_with_state},
    routing::get,
};
use outbox_core::{OutboxTools, operate::Signals, spi::shown_url};
use std::{fmt, sync::Arc};

/// The operator's console. See the [crate's documentation](crate) for how to mount it.
#[derive(Clone)]
pub struct Console {
    store: Arc<dyn OutboxTools>,
    received: Option<Arc<dyn OutboxTools>>,
    settings: Settings,
    history: Arc<History>,
}

impl Console {
    /// Creates a console for one set of outbox tables.
    pub fn new(store: impl OutboxTools) -> Self {
        Self {
            store: Arc::new(store),
            received: None,
            settings: Settings::default(),
            history: Arc::default(),
        }
    }

    /// Creates the console of `outbox web`, whose permission errors name flags instead of the methods of `Operator`.
    #[doc(hidden)]
    pub fn for_command(store: Arc<dyn OutboxTools>) -> Self {
        let settings = Settings { is_command: true, ..Settings::default() };
        Self { store, received: None, settings, history: Arc::default() }
    }

    /// Shows the application and its environment on every page and in the title.
    #[must_use]
    pub fn name(mut self, application: impl Into<String>, environment: impl Into<String>) -> Self {
        self.settings.name = Some((application.into(), environment.into()));
        self
    }

    /// Shows the database's address in the footer, for example `postgres://db.internal/shop`. Credentials and
    /// parameters are removed.
    #[must_use]
    pub fn database(mut self, address: impl Into<String>) -> Self {
        let address: String = address.into();
        self.settings.database = Some(if address.contains(":/") { shown_url(&address) } else { address });
        self
    }

    /// Adds the tables of received events as a second outbox, with links to switch between the two.
    #[must_use]
    pub fn received(mut self, store: impl OutboxTools) -> Self {
        self.received = Some(Arc::new(store));
        self.settings.has_received = true;
        self
    }

    /// Accepts changes from this origin, such as `https://ops.example.com`. Only needed behind a proxy that changes the
    /// `Host` header, for browsers that reach it over plain HTTP.
    #[must_use]
    pub fn origin(mut self, origin: impl Into<String>) -> Self {
        self.settings.origins.push(origin.into());
        self
    }

    /// Calls a function after each action and each view of a payload, for your audit trail. They are also logged, with
    /// the target `outbox::audit`.
    #[must_use]
    pub fn on_action(mut self, hook: impl Fn(&Action<'_>) + Send + Sync + 'static) -> Self {
        self.settings.on_action = Some(Arc::new(hook));
        self
    }

    /// Returns a function for [`Monitor::on_signals`](outbox_core::Monitor::on_signals), which keeps the charts of the
    /// last hour complete. Without it, the console records them only while a page is open.
    pub fn record(&self) -> impl Fn(&Signals) + Send + Sync + 'static {
        let history = self.history.clone();
        move |signals| history.record(signals)
    }

    /// Builds the console's router. Mount it with `nest_service`, below a middleware that inserts the
    /// [`Operator`](crate::Operator).
    pub fn into_router(self) -> Router {
        let own = Shared::new(self.store, self.settings.clone(), self.history, false);
        let mut router = routes(own);
        if let Some(store) = self.received {
            let received = Shared::new(store, self.settings, Arc::default(), true);
            router = Router::new().nest_service("/received", routes(received)).fallback_service(router);
        }
        router.layer(from_fn(guard::headers))
    }
}

fn routes(shared: Arc<Shared>) -> Router {
    let pages = Router::new()
        .route("/", get(pages::overview::show))
        .route("/events", get(pages::events::show))
        .route("/events/{id}", get(pages::event::show))
        .route("/events/{id}/payload", get(pages::payload::download))
        .route("/keys", get(pages::keys::show))
        .route("/relays", get(pages::relays::show))
        .route("/handler", get(pages::trends::show))
        .route("/doctor", get(pages::doctor::show))
        .route("/find", get(pages::find::show))
        .route("/replays", get(pages::replays::show))
        .route("/result", get(actions::result::show))
        .route("/metrics", get(metrics::show))
        .route("/settings", get(pages::settings::show).post(pages::settings::change));
    let actions = Router::new()
        .route("/replay", get(actions::replay::check).post(actions::replay::run))
        .route("/skip", get(actions::skip::check).post(actions::skip::run))
        .route("/retry", get(actions::retry::check).post(actions::retry::run))
        .route("/release", get(actions::release::check).post(actions::release::run))
        .route("/catch-up", get(actions::catch_up::check).post(actions::catch_up::run))
        .route("/pause", get(actions::pause::check).post(actions::pause::run))
        .route("/resume", get(actions::resume::check).post(actions::resume::run))
        .route("/purge", get(actions::purge::check).post(actions::purge::run))
        .route_layer(from_fn(actions::once::submit));
    pages
        .merge(actions)
        .fallback(async || Failure::not_found())
        .layer(from_fn_with_state(shared, guard::admit))
        // Static assets need no operator.
        .route("/icon.svg", get(assets::icon))
        .route(&format!("/{}", assets::css_name()), get(assets::css))
        .route(&format!("/{}", assets::js_name()), get(assets::js))
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").field("store", &self.store).finish_non_exhaustive()
    }
}
