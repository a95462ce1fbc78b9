//! The methods that `StartOptions` has for every store.

/// Expands to those methods, inside the `impl` of a struct whose field `startup` is a `Startup<$store, $connection>`.
#[doc(hidden)]
#[macro_export]
macro_rules! __start_options_methods {
    ($store:ty, $connection:ty) => {
        /// Replaces the settings of the relay and of each consumer.
        pub fn config(mut self, config: $crate::RelayConfig) -> Self {
            self.startup.config = config;
            self
        }

        /// Configures the router, which already has all functions with `#[handler]`. Router settings override attribute settings.
        pub fn router(mut self, configure: impl FnOnce($crate::RouterBuilder) -> $crate::RouterBuilder) -> Self {
            self.startup.configure_router(configure);
            self
        }

        /// As [`router`](Self::router), for additions that need the outbox's store, such as webhooks. The store uses the connections of the
        /// handlers. The function runs at the start, and its error fails the start.
        #[track_caller]
        pub fn router_with<E: ::std::fmt::Display>(
            mut self,
            configure: impl FnOnce($crate::RouterBuilder, $store) -> Result<$crate::RouterBuilder, E> + Send + 'static,
        ) -> Self {
            self.startup.configure_router_with(configure);
            self
        }

        /// Adds a value that handlers can take as `State<T>`, at most one of each type.
        #[track_caller]
        pub fn state<T: Clone + Send + Sync + 'static>(mut self, state: T) -> Self {
            self.startup.add_value(state);
            self
        }

        /// Adds a value that handlers can take as `State<T>` and that needs the database. The function gets the connections of the
        /// handlers, so their queries take none from your requests.
        pub fn state_with<T: Clone + Send + Sync + 'static>(
            mut self,
            state: impl FnOnce($connection) -> T + Send + 'static,
        ) -> Self {
            self.startup.add_state(state);
            self
        }

        /// Runs only the handlers and publications with these ids, in which `*` stands for any characters:
        /// `.only_handlers("mail-worker", ["mail.*"])`. The others need no states, and a consumer runs only if one of its handlers does.
        ///
        /// Processes with different handlers need different names, by which they leave events to each other. So `program`
        /// replaces `RelayConfig::program`. Keep it the same in later builds.
        ///
        /// The process also registers the other handlers, so their events are kept until they run. If one runs nowhere on purpose,
        /// run `outbox retire ID` once.
        #[track_caller]
        pub fn only_handlers(mut self, program: &str, ids: impl IntoIterator<Item = impl Into<String>>) -> Self {
            self.startup.choose_handlers(program, ids);
            self
        }

        /// Runs no relay and no consumer, for a process that only saves. It opens no further connections, and the handlers need no
        /// states.
        pub fn without_relay(mut self) -> Self {
            self.startup.runs_handlers = false;
            self
        }

        /// Leaves creating and updating the tables to others. The start fails if they are missing or too old.
        pub fn without_migration(mut self) -> Self {
            self.startup.migrates = false;
            self
        }

        /// Receives events from a broker, for the handlers with these ids, in which `*` stands for any characters:
        /// `.consume(nats.subscribe("mailer", "orders"), ["mail.confirm"])`. These handlers never get the service's own events.
        ///
        /// All consumers store their events in one further set of tables, with the prefix `in_`. A handler gets the events of its
        /// type from each of them. They use the settings and the connections of the relay.
        ///
        /// The start fails if the broker rejects the subscription. If the broker is unavailable, the consumer keeps trying.
        #[track_caller]
        pub fn consume(
            self,
            source: impl $crate::consume::Source,
            ids: impl IntoIterator<Item = impl Into<String>>,
        ) -> Self {
            self.consume_with(source, ids, |consumer| consumer)
        }

        /// As [`consume`](Self::consume), with a function that configures the consumer: `|consumer| consumer.ignore_events(["billing.*"])`.
        #[track_caller]
        pub fn consume_with<C: $crate::consume::Source>(
            mut self,
            source: C,
            ids: impl IntoIterator<Item = impl Into<String>>,
            configure: impl FnOnce($crate::consume::Consumer<C, $store>) -> $crate::consume::Consumer<C, $store>
            + Send
            + 'static,
        ) -> Self {
            self.startup.add_consumer(source, ids, configure);
            self
        }

        /// Gives the service's own finished events to a function before a purge deletes them. Return `Ok` only when they are stored
        /// durably. A row can come twice. From then on, a relay without an archive refuses to purge.
        pub fn archive<F, E>(mut self, archive: impl Fn(Vec<$crate::operate::ListedRow>) -> F + Send + Sync + 'static) -> Self
        where
            F: ::std::future::Future<Output = Result<(), E>> + Send + 'static,
            E: Into<Box<dyn ::std::error::Error + Send + Sync>>,
        {
            self.startup.archive = Some($crate::Archive::new(archive));
            self
        }

        /// Names the database, for a service that has an outbox in each of several. Metrics, logs, spans, dead letters and the health
        /// then have that name as `shard`.
        pub fn shard(mut self, name: impl Into<String>) -> Self {
            self.startup.shard = Some(name.into());
            self
        }

        /// Lets the process start despite a risk of its set-up: `.accept_risk("cascades:books")`. The start's error has the code and
        /// the subject of each risk. In the subject, `*` stands for any characters.
        ///
        /// The environment variable `OUTBOX_ACCEPT_RISKS` accepts further ones, separated by commas.
        pub fn accept_risk(mut self, risk: impl Into<String>) -> Self {
            self.startup.configure_router(|router| router.accept_risk(risk));
            self
        }

        /// Adds an observer, which is called for everything that the relay and the consumers do.
        pub fn observe(
            mut self,
            observer: impl Fn(&$crate::observe::Observed<'_>) + Send + Sync + 'static,
        ) -> Self {
            self.startup.add_observer(observer);
            self
        }

        /// Adds a function that is called after an event, own or received, has become a dead letter. A crash can lose the call.
        pub fn on_dead_letter(self, hook: impl Fn(&$crate::DeadLetter) + Send + Sync + 'static) -> Self {
            self.observe($crate::spi::dead_letter_observer(hook))
        }

        /// Runs a monitor of the outbox, and one of the consumers' tables. The function configures each of them.
        pub fn monitor(
            mut self,
            configure: impl Fn($crate::Monitor<$store>) -> $crate::Monitor<$store> + Send + 'static,
        ) -> Self {
            self.startup.configure_monitors(configure);
            self
        }

        /// Records the metrics of the relay, of the consumers and of their tables. Needs the feature `opentelemetry`.
        #[cfg(feature = "opentelemetry")]
        pub fn metrics(self, metrics: &$crate::otel::Metrics) -> Self {
            let metrics = metrics.clone();
            self.observe(metrics.relay()).monitor(move |monitor| monitor.on_signals(metrics.signals()))
        }

        /// Configures the relay of the service's own events before it starts.
        pub fn relay(
            mut self,
            configure: impl FnOnce($crate::Relay<$store>) -> $crate::Relay<$store> + Send + 'static,
        ) -> Self {
            self.startup.configure_relay(configure);
            self
        }

        /// Runs the relay, the consumers and their handlers on the application's pool, for a database that accepts no further
        /// connections. A backlog then slows down your requests.
        pub fn shared_pool(mut self) -> Self {
            self.startup.shares_pool = true;
            self
        }
    };
}
