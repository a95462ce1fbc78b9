//! Names, units and labels of all metrics. Changing them breaks dashboards and alerts.

/// Describes a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetricInfo {
    /// The name in OpenTelemetry. In Prometheus, `.` becomes `_`, the unit `s` is added as `_seconds`, and counters end
    /// in `_total`.
    pub name: &'static str,
    /// The unit.
    pub unit: &'static str,
    /// The names of the metric's labels. With `StartOptions::shard`, the metrics of relays, consumers and monitors also have `shard`.
    pub labels: &'static [&'static str],
    /// A description of what the metric measures.
    pub meaning: &'static str,
}

macro_rules! metrics {
    ($($constant:ident = $name:literal, $unit:literal, [$($label:literal),*], $meaning:literal;)+) => {
        $(pub(super) const $constant: MetricInfo = MetricInfo {
            name: $name, unit: $unit, labels: &[$($label),*], meaning: $meaning,
        };)+

        /// All metrics. Relays record the entries listed before `outbox.lag`, and a [`Monitor`](crate::Monitor) records
        /// the rest.
        pub const METRICS: &[MetricInfo] = &[$($constant),+];
    };
}

metrics! {
    WRITTEN = "outbox.events.written", "{event}", [], "events that this process wrote to outboxes";
    CLAIMED = "outbox.rows.claimed", "{row}", [], "claimed rows, including those of crashed relays";
    CLAIM_DURATION = "outbox.claim.duration", "s", [], "duration of a claim";
    ATTEMPTS = "outbox.handler.calls", "{attempt}", ["event", "handler", "outcome"], "handler calls by outcome: done, or the class of the error";
    HANDLER_DURATION = "outbox.handler.duration", "s", ["event", "handler", "outcome"], "duration of a handler call";
    HANDLER_LATENCY = "outbox.handler.latency", "s", ["event", "handler"], "time from when an event was due to the success of a handler, with all retries";
    ENDED = "outbox.attempts", "{row}", ["event", "result", "class"], "finished attempts by result: dispatched, retried, waiting, dead, too-late, released";
    DELIVERY_DURATION = "outbox.delivery.duration", "s", ["event"], "time from raising an event to its dispatch, by the clocks of the applications";
    LEASES_LOST = "outbox.leases.lost", "{lease}", [], "leases that were lost before their rows could be marked";
    STORE_FAILURES = "outbox.store.failures", "{failure}", ["operation"], "failed database operations";
    RECEIVED = "outbox.consumer.messages", "{message}", ["subscription", "result"], "messages received from a broker by result: stored, duplicate, ignored (by the reader), skipped (no handler), missed (deleted unread)";
    BEHIND = "outbox.consumer.behind", "{message}", ["subscription"], "messages that wait in the broker";
    LAG = "outbox.lag", "s", ["tables", "event"], "how long the oldest due row of an event has waited; unroutable events are excluded";
    ROWS = "outbox.rows", "{row}", ["tables", "event", "state"], "unfinished rows by state: ready, blocked, retrying, scheduled, claimed, expired; counted up to 10,000 per event";
    UNROUTABLE = "outbox.unroutable", "{row}", ["tables", "event"], "unfinished rows of events that no live relay handles";
    FAILING = "outbox.failing", "{row}", ["tables", "event"], "unfinished rows that have failed for ten minutes or longer";
    DEAD_LETTERS = "outbox.dead_letters", "{row}", ["tables", "event", "class"], "dead letters that wait for an operator";
    BLOCKED_KEYS = "outbox.blocked_keys", "{key}", ["tables", "cause"], "blocked ordering keys by cause: dead, replaying, backoff, unroutable";
    BLOCKED_FOLLOWERS = "outbox.blocked_rows", "{row}", ["tables"], "rows that wait behind blocked keys";
    HANDLER_BACKLOG = "outbox.handler.backlog", "{row}", ["tables", "handler"], "unfinished rows of a handler's events, and its unfinished deliveries";
    HANDLER_LAG = "outbox.handler.lag", "s", ["tables", "handler"], "how long the oldest due row of that backlog has waited";
    HANDLER_DEAD = "outbox.handler.dead_letters", "{row}", ["tables", "handler"], "dead letters that a handler hasn't finished";
    HANDLER_UNROUTABLE = "outbox.handler.unroutable", "{row}", ["tables", "handler"], "events that wait for a handler which no live relay has for them";
    HANDLER_RUNNING = "outbox.handler.running", "{handler}", ["tables", "handler"], "1 if a live relay has the handler, otherwise 0";
    SCHEDULE_BLOCKED = "outbox.schedule.blocking_row", "{id}", ["tables", "schedule", "event", "handler"], "the id of the row that stops a schedule while its handler is missing, otherwise 0";
    RELAYS = "outbox.relays", "{relay}", ["tables"], "live relays";
    PAUSES = "outbox.pauses", "{pause}", ["tables"], "active pauses";
    SIGNALS_AT = "outbox.monitor.timestamp", "s", ["tables"], "when the monitor last read the signals, in seconds since 1970 by the database's clock";
}
