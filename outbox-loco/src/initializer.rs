//! Starts and stops the relay with the application.

use crate::{routes, settings::Settings};
use async_trait::async_trait;
use axum::extract::FromRequestParts;
use loco_rs::{
    Error, Result,
    app::{AppContext, Initializer},
    config::{Database, WorkerMode},
    doctor::{Check, CheckStatus},
};
use outbox_seaorm::{
    Relay, RelayConfig, RelayHandle, RouterBuilder, SeaOrmStore, StartError, StartOptions,
    doctor::{DoctorOptions, Severity, examine},
    errors::StoreErrorKind,
    extend::OutboxStore,
};
use outbox_web::{Console, Operator};
use std::{convert::Infallible, fmt, sync::Arc};

type Handlers = dyn Fn(RouterBuilder, &AppContext) -> RouterBuilder + Send + Sync;
type Options = dyn Fn(StartOptions, &AppContext) -> StartOptions + Send + Sync;
type Login = dyn Fn(axum::Router, AppContext) -> axum::Router + Send + Sync;

/// Creates the tables and starts a relay when the application boots. Return it from `Hooks::initializers`.
#[must_use]
pub struct OutboxInitializer {
    handlers: Arc<Handlers>,
    config: RelayConfig,
    options: Box<Options>,
    /// The console's path, and the function that wraps it in the application's authentication.
    console: Option<(String, Box<Login>)>,
}

/// A relay that was built but not started, which tests drive with [`deliver`].
#[derive(Clone)]
struct IdleRelay(Arc<Relay<SeaOrmStore>>);

impl Default for OutboxInitializer {
    fn default() -> Self {
        Self::new()
    }
}

impl OutboxInitializer {
    /// Creates an initializer whose relay runs all functions with `#[handler]`.
    pub fn new() -> Self {
        Self {
            handlers: Arc::new(|router, _| router),
            config: RelayConfig::default(),
            options: Box::new(|options, _| options),
            console: None,
        }
    }

    /// Changes the router, as [`start_with`](outbox_seaorm::start_with) does. The builder already has all functions with
    /// `#[handler]`, and the state that they need to take [`Ctx`](crate::Ctx) and `Tx` as arguments. Several calls
    /// apply in their order.
    pub fn router(
        mut self,
        build: impl Fn(RouterBuilder, &AppContext) -> RouterBuilder + Send + Sync + 'static,
    ) -> Self {
        let earlier = self.handlers;
        self.handlers = Arc::new(move |router, ctx| build(earlier(router, ctx), ctx));
        self
    }

    /// Replaces the default settings of the relay. Settings in the configuration file take precedence.
    pub fn config(mut self, config: RelayConfig) -> Self {
        self.config = config;
        self
    }

    /// Changes the options with which the relay starts, for example to name other tables, or to add metrics or a consumer.
    /// Several calls apply in their order.
    pub fn options(
        mut self,
        change: impl Fn(StartOptions, &AppContext) -> StartOptions + Send + Sync + 'static,
    ) -> Self {
        let earlier = self.options;
        self.options = Box::new(move |options, ctx| change(earlier(options, ctx), ctx));
        self
    }

    /// Serves the web console at a path, such as `/ops/outbox`. The function `operator` gets your authentication
    /// extractor, such as `auth::JWT`, and returns the user's permissions. If the extractor or the function fails, its
    /// error is the response.
    pub fn console<E, F, Fut>(mut self, path: &str, operator: F) -> Self
    where
        E: FromRequestParts<AppContext> + Send,
        F: Fn(E, AppContext) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<Operator>> + Send,
    {
        let login = move |console, ctx| routes::behind_login(console, ctx, operator.clone());
        self.console = Some((path.to_owned(), Box::new(login)));
        self
    }

    fn start_options(&self, ctx: &AppContext, settings: &Settings) -> StartOptions {
        let handlers = self.handlers.clone();
        let mut inline = ctx.clone();
        inline.config.workers.mode = WorkerMode::ForegroundBlocking;
        let add_handlers = move |router: RouterBuilder, store: SeaOrmStore| {
            let pool = store.handler_pool();
            let with_current_pool = move || {
                let mut context = inline.clone();
                context.db = pool.connection().clone();
                context
            };
            let context = with_current_pool();
            Ok::<_, Infallible>(handlers(router.provide_state(|_| true, with_current_pool), &context))
        };
        let mut options =
            StartOptions::new().config(settings.applied_to(self.config.clone())).router_with(add_handlers);
        if let Some(connections) = settings.connections() {
            options = options.handler_connections(connections);
        }
        (self.options)(if settings.migrate() { options } else { options.without_migration() }, ctx)
    }

    /// Returns the problems of the settings, the router and the database, and whether they are only warnings.
    async fn problems(&self, ctx: &AppContext) -> Result<(Vec<String>, bool)> {
        let settings = Settings::of(ctx)?;
        let relay = self
            .start_options(ctx, &settings)
            .without_migration()
            .into_relay(&ctx.db)
            .await
            .map_err(start_error)?;
        if let Err(error) = relay.store().check().await
            && settings.migrate()
            && error.kind() == StoreErrorKind::Setup
        {
            return Err(message(format!(
                "start the application once, which creates or upgrades the tables. If that doesn't help: {error}"
            )));
        }
        let findings = examine(relay.store(), &DoctorOptions::default()).await.map_err(message)?.findings;
        let texts = findings.iter().map(|finding| format!("{}; {}", finding.what, finding.fix)).collect();
        Ok((texts, findings.iter().all(|finding| finding.severity != Severity::Error)))
    }
}

#[async_trait]
impl Initializer for OutboxInitializer {
    fn name(&self) -> String {
        "outbox".to_owned()
    }

    async fn before_run(&self, ctx: &AppContext) -> Result<()> {
        let settings = Settings::of(ctx)?;
        let options = self.start_options(ctx, &settings);
        if settings.relay(ctx) {
            for warning in warnings(ctx) {
                // Loco's default filter shows only its own targets and those of the application.
                tracing::warn!(target: "loco_rs::outbox", "{warning}");
            }
            ctx.shared_store.insert(options.start(&ctx.db).await.map_err(start_error)?);
        } else {
            ctx.shared_store
                .insert(IdleRelay(Arc::new(options.into_relay(&ctx.db).await.map_err(start_error)?)));
        }
        Ok(())
    }

    async fn after_routes(&self, router: axum::Router, ctx: &AppContext) -> Result<axum::Router> {
        let router = if is_mysql(&ctx.config.database) { routes::finishing_requests(router) } else { router };
        let router = routes::with_health(router, ctx.shared_store.get());
        let Some((path, login)) = &self.console else { return Ok(router) };
        if !path.starts_with('/') || path.ends_with('/') {
            return Err(message(format!(
                "the console can't be at {path:?}; write its path like \"/ops/outbox\""
            )));
        }
        let options = self.start_options(ctx, &Settings::of(ctx)?);
        let console = options
            .received_store(&ctx.db)
            .into_iter()
            .fold(Console::new(options.store(&ctx.db)), Console::received);
        let console = console.name(&self.config.program, ctx.environment.to_string()).into_router();
        Ok(router.nest_service(path, login(console, ctx.clone())))
    }

    /// Runs the outbox's checks for `cargo loco doctor`. That command ignores errors, so they are returned as
    /// failed checks.
    async fn check(&self, ctx: &AppContext) -> Result<Option<Check>> {
        let (problems, is_ok) =
            self.problems(ctx).await.unwrap_or_else(|error| (vec![error.to_string()], false));
        Ok(Some(Check {
            status: if is_ok { CheckStatus::Ok } else { CheckStatus::NotOk },
            message: if problems.is_empty() { "no problems" } else { "needs attention" }.to_owned(),
            description: (!problems.is_empty()).then(|| problems.join("\n")),
        }))
    }
}

/// Returns warnings about settings from Loco's starter template that don't suit a relay.
fn warnings(ctx: &AppContext) -> impl Iterator<Item = &'static str> {
    let database = &ctx.config.database;
    let shares_one = is_sqlite(database) && database.max_connections == 1;
    let warnings = [
        (
            !tracing::enabled!(target: "outbox_core", tracing::Level::ERROR),
            "the log leaves out the outbox, with its failures and dead letters; set `logger.override_filter: info`",
        ),
        (
            shares_one && database.acquire_timeout.unwrap_or(database.connect_timeout) < 5_000,
            "requests share one connection with the relay, and fail if they have to wait for it; set `database.connect_timeout: 10000`",
        ),
    ];
    warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
}

fn is_mysql(database: &Database) -> bool {
    database.uri.starts_with("mysql:")
}

fn is_sqlite(database: &Database) -> bool {
    database.uri.starts_with("sqlite:")
}

/// Lets running handlers finish, and stops the relay. Call it in `Hooks::on_shutdown`.
pub async fn shutdown(ctx: &AppContext) {
    if let Some(relay) = ctx.shared_store.get::<RelayHandle>()
        && let Err(error) = relay.shutdown().await
    {
        tracing::error!(%error, "the relay had ended before the application");
    }
}

/// Calls the handlers of all due events, and of the events that those handlers raise. It is for tests, where
/// no relay runs. Events that a handler's `rate` limit holds back stay in the outbox.
///
/// # Errors
///
/// If a handler or the database fails, or if the application has no [`OutboxInitializer`] or runs its relay.
pub async fn deliver(ctx: &AppContext) -> Result<()> {
    let missing = "`deliver` needs an application that has booted with an `OutboxInitializer` and `initializers.outbox.relay: false`";
    let IdleRelay(relay) = ctx.shared_store.get().ok_or_else(|| message(missing))?;
    loop {
        let report = relay.pass().await.map_err(message)?;
        if report.retried + report.waiting + report.dead > 0 {
            return Err(message(format!(
                "a handler has failed; the log and the column `last_error` say why: {report:?}"
            )));
        }
        if report.claimed == 0 {
            return Ok(());
        }
    }
}

fn start_error(error: StartError) -> Error {
    match error {
        StartError::Migration(error) => error.into(),
        error => message(error),
    }
}

fn message(error: impl fmt::Display) -> Error {
    Error::Message(error.to_string())
}

impl fmt::Debug for OutboxInitializer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboxInitializer").field("config", &self.config).finish_non_exhaustive()
    }
}
