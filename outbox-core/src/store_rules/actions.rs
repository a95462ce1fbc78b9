//! Operator actions on a row: replay, process again and skip.

use super::{NO_ID, changes::finish, is_expired, is_unresolved};
use crate::{
    event::MessageId,
    operate::{
        OperateError,
        allowed::{Refusal, RowState},
    },
    row::{ErrorClass, HandlerState, OperatorAction, OutboxRow, SKIPPED, Status},
    store::{Consent, Effect, EffectState, Repeat, shown_as_uncertain},
};
use chrono::{DateTime, Utc};

/// A check of whether a row's state allows an operator action.
pub type Rule = fn(RowState) -> Result<(), Refusal>;

/// Checks that the state of a row allows an action.
///
/// # Errors
///
/// [`OperateError::State`].
pub fn permit(row: &OutboxRow, replayed: bool, now: DateTime<Utc>, rule: Rule) -> Result<(), OperateError> {
    let OutboxRow { id, status, resolved_at, .. } = *row;
    let state =
        RowState { status, resolved: resolved_at.is_some(), replayed, lease_expired: is_expired(row, now) };
    rule(state).map_err(|problem| OperateError::State { id, status, problem })
}

/// Creates the audit record of an operator action.
pub fn operated(by: &str, reason: Option<&str>) -> OperatorAction {
    OperatorAction { by: by.to_owned(), reason: reason.map(str::to_owned) }
}

/// Returns the ids of a dead letter's handlers whose side effects may or may not have happened.
pub fn uncertain_handlers(dead: &OutboxRow) -> Vec<String> {
    shown_as_uncertain(dead.last_error.as_ref().map(|(class, _)| *class), &dead.progress)
}

/// Returns the consent to repeat calls that the replay of a dead letter gives.
pub fn consent(dead: &OutboxRow, repeat: Repeat) -> Consent<'_> {
    let class = dead.last_error.as_ref().map(|(class, _)| *class);
    Consent { repeat, event_type: &dead.envelope.event_type, class, progress: &dead.progress }
}

/// Creates an `Uncertain` effect record, which keeps a step from calling without an operator's consent.
pub fn forbidden_call(handler: &str, now: DateTime<Utc>) -> Effect {
    Effect { state: EffectState::Uncertain, ..Effect::started(handler, 0, now) }
}

/// Creates the pending row that replays a dead letter.
pub fn new_replay(dead: &OutboxRow, action: OperatorAction, now: DateTime<Utc>) -> OutboxRow {
    let mut progress = dead.progress.clone();
    progress.retain(|_, state| *state != HandlerState::Refused);
    // The dead letter loses its own record when it is resolved.
    let followed =
        dead.operated.as_ref().map(|earlier| earlier.followed_by(&action.by, action.reason.as_deref()));
    let action = followed.unwrap_or(action);
    OutboxRow {
        replay: dead.replay + 1,
        claims: dead.claims,
        progress,
        operated: Some(action),
        ..OutboxRow::pending(NO_ID, dead.envelope.clone(), now)
    }
}

/// Returns a pending copy of a row with a new message id. If `old` is a dead letter, also marks it as resolved, so that
/// it needs no more attention.
pub fn process_again(old: &mut OutboxRow, action: OperatorAction, now: DateTime<Utc>) -> OutboxRow {
    let old_id = old.envelope.message_id;
    let mut envelope = old.envelope.clone();
    envelope.message_id = MessageId::new();
    envelope.causation_id = Some(old_id);
    envelope.correlation_id.get_or_insert_with(|| old_id.to_string());
    if is_unresolved(old) {
        old.resolved_at = Some(now);
        old.operated = Some(action.clone());
    }
    OutboxRow { operated: Some(action), ..OutboxRow::pending(NO_ID, envelope, now) }
}

/// Skips a row for an operator: the row becomes a dead letter that is never delivered and needs no more attention.
pub fn skip(row: &mut OutboxRow, by: &str, reason: Option<&str>, now: DateTime<Utc>) {
    if row.status != Status::Dead {
        finish(row, Status::Dead, now);
        row.last_error = Some((ErrorClass::Skipped, SKIPPED.to_owned()));
    }
    let action = row.operated.as_ref().map(|earlier| earlier.followed_by(by, reason));
    row.operated = Some(action.unwrap_or_else(|| operated(by, reason)));
    row.resolved_at = Some(now);
}

/// Marks a dead letter as resolved (needing no more attention) if a later replay of its message has finished.
/// `ended_replay` is the sequence number of that replay.
pub fn resolve_if_earlier(row: &mut OutboxRow, ended_replay: u32, now: DateTime<Utc>) {
    if row.replay < ended_replay && row.resolved_at.is_none() {
        row.resolved_at = Some(now);
        row.operated = None;
    }
}
