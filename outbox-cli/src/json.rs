//! JSON output. 64-bit numbers are strings, because many parsers lose precision beyond 2^53. Times are RFC 3339 in UTC.

use chrono::{DateTime, SecondsFormat, Utc};
use outbox_core::doctor::Diagnosis;
use outbox_core::{
    RowId,
    operate::{
        BackfillRun, BlockCause, BlockedKey, CatchUp, CatchUpReport, EventSignals, HandlerHistory,
        HandlerSignals, ListPage, ListedAttempt, ListedRow, Pause, PauseEntry, RowDetails, Signals,
    },
};
use serde_json::{Map, Value, json};

pub(crate) fn time(at: DateTime<Utc>) -> String {
    at.to_rfc3339_opts(SecondsFormat::Micros, true)
}

fn optional_time(at: Option<DateTime<Utc>>) -> Option<String> {
    at.map(time)
}

fn optional_id(id: Option<RowId>) -> Option<String> {
    id.map(|id| id.to_string())
}

fn row(row: &ListedRow) -> Value {
    let mut value = json!({
        "id": row.id.to_string(),
        "handler": row.handler,
        "message_id": row.message_id.to_string(),
        "event_type": row.event_type,
        "event_version": row.event_version,
        "aggregate_type": row.aggregate_type,
        "aggregate_id": row.aggregate_id,
        "aggregate_version": row.aggregate_version.map(|version| version.to_string()),
        "ordering_key": row.ordering_key,
        "correlation_id": row.correlation_id,
        "causation_id": row.causation_id.map(|id| id.to_string()),
        "status": row.status,
        "attempts": row.attempts,
        "claims": row.claims.to_string(),
        "available_at": time(row.available_at),
        "claimed_by": row.claimed_by,
        "lease_expires_at": optional_time(row.lease_expires_at),
        "occurred_at": time(row.occurred_at),
        "created_at": time(row.created_at),
        "finished_at": optional_time(row.finished_at),
        "resolved_at": optional_time(row.resolved_at),
        "handler_progress": row.handler_progress,
        "error_class": row.error_class,
        "last_error": row.last_error,
        "failing_since": optional_time(row.failing_since),
        "replay": row.replay,
        "replay_of": optional_id(row.replay_of),
        "replayed_as": optional_id(row.replayed_as),
        "operated_by": row.operated_by,
        "operator_reason": row.operator_reason,
    });
    if !row.uncertain_handlers.is_empty() {
        value["uncertain_handlers"] = json!(row.uncertain_handlers);
    }
    if let Some(contents) = &row.contents {
        // Strings, because parsing them could change numbers.
        value["payload"] = json!(contents.payload);
        value["headers"] = json!(contents.headers);
    }
    value
}

pub(crate) fn rows(rows: &[ListedRow]) -> Vec<Value> {
    rows.iter().map(row).collect()
}

pub(crate) fn page(page: &ListPage) -> Value {
    let unreadable = page.unreadable.iter();
    json!({
        "rows": rows(&page.rows),
        "unreadable": unreadable
            .map(|row| json!({ "id": row.id.to_string(), "error": row.error }))
            .collect::<Vec<_>>(),
        "next": optional_id(page.next),
    })
}

pub(crate) fn details(details: &RowDetails, handlers: &[HandlerHistory], deliveries: &[ListedRow]) -> Value {
    json!({
        "handlers": handlers.iter().map(|history| json!({
            "handler": history.handler,
            "state": history.outcome.as_str(),
            "row": history.row.to_string(),
            "failures": history.failure_count(),
            "attempts": history.failures.iter().map(attempt).collect::<Vec<_>>(),
            "succeeded_at": optional_time(history.succeeded_at()),
        })).collect::<Vec<_>>(),
        "deliveries": rows(deliveries),
        "row": row(&details.row),
        "attempts": details.attempts.iter().map(attempt).collect::<Vec<_>>(),
        "effects": details.effects.iter().map(|effect| json!({
            "handler": effect.handler,
            "state": effect.state.as_str(),
            "has_result": effect.has_result(),
            "receipt": effect.receipt.as_ref().filter(|_| !effect.is_step() || details.row.contents.is_some()),
            "started_at": time(effect.started_at),
            "settles_at": optional_time(effect.settles_at()),
        })).collect::<Vec<_>>(),
        "receivers": details.receivers,
        "replay_chain": details.replay_chain.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn attempt(attempt: &ListedAttempt) -> Value {
    json!({
        "attempt": attempt.attempt,
        "relay": attempt.relay,
        "handler": attempt.handler,
        "error_class": attempt.class,
        "error": attempt.error,
        "times": attempt.times,
        "first_failed_at": time(attempt.first_failed_at),
        "failed_at": time(attempt.failed_at),
    })
}

pub(crate) fn backfill(run: &BackfillRun) -> Value {
    json!({
        "name": run.name,
        "state": run.state,
        "run_id": run.id.to_string(),
        "revision": run.definition.as_ref().map(|definition| definition.revision),
        "receivers": run.definition.as_ref().map(|definition| &definition.receivers),
        "started_by": run.started_by,
        "started_at": time(run.started_at),
        "updated_at": time(run.updated_at),
        "cancelled_by": run.cancelled_by,
        "percent": run.percent(),
        "total_rows": run.total_rows,
        "rows": run.rows,
        "events": run.events,
        "left_out": run.left_out,
        "left_out_rows": run.left_out_rows.iter().map(|row| json!({ "key": row.key, "reason": row.reason })).collect::<Vec<_>>(),
        "unseen_rows": run.unseen_rows(),
        "waits_because": run.wait.as_ref().map(|wait| &wait.reason),
        "waiting_since": optional_time(run.wait.as_ref().map(|wait| wait.since)),
    })
}

pub(crate) fn status(signals: &Signals, keys: &[BlockedKey]) -> Value {
    let blocked = &signals.blocked;
    json!({
        "at": time(signals.at),
        "lag_seconds": signals.lag().as_secs_f64(),
        "events": signals.events.iter().map(|own| event(own, signals.has_all_dead())).collect::<Vec<_>>(),
        "blocked": {
            "keys_by_cause": {
                "dead": blocked.dead,
                "replaying": blocked.replaying,
                "backoff": blocked.backoff,
                "unroutable": blocked.unroutable,
            },
            "waiting_rows": blocked.followers,
            "since": optional_time(blocked.since),
            "truncated": !blocked.is_complete,
            "keys": keys.iter().map(blocked_key).collect::<Vec<_>>(),
        },
        "backfills": signals.backfills.iter().map(backfill).collect::<Vec<_>>(),
        "failing_handlers": signals.failures.iter().map(|failures| json!({
            "handler": failures.handler, "events": failures.events, "event": failures.event,
            "class": failures.class.as_str(), "error": failures.error,
            "since": time(failures.since), "last_failed_at": time(failures.last),
        })).collect::<Vec<_>>(),
        "outages": signals.outages.iter().map(|outage| json!({
            "handler": outage.handler, "tenant": outage.tenant, "backlog": outage.backlog, "behind": outage.behind,
            "truncated": !outage.is_complete, "since": time(outage.since), "error": outage.error,
        })).collect::<Vec<_>>(),
        "handlers": handlers(signals),
        "pauses": signals.pauses.iter().map(pause).collect::<Vec<_>>(),
        "stopped": signals.away.keys().collect::<Vec<_>>(),
        "relays": signals.relays.iter().map(|relay| json!({
            "name": relay.name, "handlers": relay.handlers, "on_dead_proceed": relay.proceed,
        })).collect::<Vec<_>>(),
    })
}

pub(crate) fn handlers(signals: &Signals) -> Vec<Value> {
    let handler = |handler: &HandlerSignals| {
        json!({
            "id": handler.name(),
            "former_id": handler.former_id(),
            "is_running": handler.is_running,
            "is_independent": handler.is_independent,
            "retired_by": handler.retired_by,
            "last_seen_at": optional_time(handler.seen_at),
            "registered_by": handler.registered_by,
            "events": handler.events,
            "backlog": handler.backlog(),
            "open_deliveries": handler.open_deliveries(),
            "unroutable": signals.unroutable_of(handler),
            "dead_letters": handler.dead_letters(),
            "lag_seconds": signals.age(handler.ready_since()).as_secs_f64(),
            "oldest_created_at": optional_time(handler.oldest()),
            "truncated": !(handler.is_complete() && signals.has_all_dead()),
        })
    };
    signals.handlers.iter().map(handler).collect()
}

pub(crate) fn catch_up(report: &CatchUpReport, request: &CatchUp<'_>, dry_run: bool) -> Value {
    json!({
        "dry_run": dry_run,
        "count": report.events,
        "since": time(request.since),
        "until": optional_time(request.until),
        "repeats": report.repeats.count,
        "repeats_unknown": report.repeats.unknown,
        "until_without_repeats": optional_time(report.repeats.until),
        "oldest_dispatched_at": optional_time(report.oldest),
        "busy_keys": report.busy_keys,
        "newer_keys": report.newer_keys,
        "waiting_keys": report.waiting_keys,
        "calls": report.calls.lines(),
        "left_out": report.left_out.count,
        "left_out_rows": report.left_out.rows.iter().map(|(id, why)| json!({ "id": id.to_string(), "reason": why.as_str() })).collect::<Vec<_>>(),
    })
}

fn event(event: &EventSignals, has_all_dead: bool) -> Value {
    let dead = event.dead.iter().map(|(class, n)| (class.as_str().to_owned(), json!(n)));
    json!({
        "event_type": event.event_type,
        "event_version": event.event_version,
        "is_routable": event.is_routable,
        "ready": event.ready,
        "ready_since": optional_time(event.ready_since),
        "blocked": event.blocked,
        "retrying": event.retrying,
        "scheduled": event.scheduled,
        "claimed": event.claimed,
        "lease_expired": event.expired,
        "truncated": !(event.is_complete && has_all_dead),
        "oldest_created_at": optional_time(event.oldest),
        "dead_letters": dead.collect::<Map<_, _>>(),
        "dead_since": optional_time(event.dead_since),
        "failing": event.failing,
        "failing_since": optional_time(event.failing_since),
    })
}

fn blocked_key(key: &BlockedKey) -> Value {
    let retry_at = match key.cause {
        BlockCause::Backoff { until } => Some(time(until)),
        _ => None,
    };
    json!({
        "key": key.key,
        "head": key.head.to_string(),
        "blocked_by": key.newest.to_string(),
        "event": key.event,
        "cause": key.cause.as_str(),
        "since": time(key.since),
        "retry_at": retry_at,
        "waiting_rows": key.followers,
    })
}

fn pause(entry: &PauseEntry) -> Value {
    let mut value = pause_target(&entry.pause);
    value["by"] = json!(entry.by);
    value["reason"] = json!(entry.reason);
    value["since"] = json!(time(entry.since));
    value
}

pub(crate) fn pause_target(pause: &Pause) -> Value {
    json!({ "kind": pause.kind(), "name": pause.name() })
}

pub(crate) fn diagnosis(diagnosis: &Diagnosis) -> Value {
    json!({
        "at": time(diagnosis.at),
        "findings": diagnosis.findings.iter().map(|finding| json!({
            "severity": finding.severity.as_str(),
            "code": finding.code,
            "message": finding.what,
            "impact": finding.why,
            "fix": finding.fix,
            "count": finding.subject.count,
        })).collect::<Vec<_>>(),
        "suggestions": diagnosis.suggestions.iter().map(|suggestion| json!({
            "code": suggestion.code,
            "message": suggestion.what,
            "impact": suggestion.why,
            "fix": suggestion.fix,
        })).collect::<Vec<_>>(),
        "checked": diagnosis.checked,
        "skipped": diagnosis.skipped.iter().map(|skipped| json!({
            "check": skipped.what,
            "reason": skipped.why,
        })).collect::<Vec<_>>(),
    })
}
