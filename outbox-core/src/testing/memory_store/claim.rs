//! Chooses and takes the rows of a claim or a recovery.

use super::Tables;
use crate::{
    event::EventName,
    row::{ClaimedRow, Lease, OutboxRow, RowId, Status},
    store::{ClaimRequest, Claimed, Selection},
    store_rules::{after, claimed, is_expired, lose_attempt, reset},
};
use chrono::{DateTime, Utc};

impl Tables {
    /// Returns the rows without an ordering key that crashed relays left behind, oldest first. Omits a row if an
    /// unclaimed row of the same event type, with no crash, has been due for longer.
    pub(super) fn rows_to_recover(&self, request: &ClaimRequest<'_>, now: DateTime<Utc>) -> Vec<RowId> {
        let is_free = |row: &OutboxRow| row.lease.is_none() && row.crashes == 0;
        let is_lost = |row: &OutboxRow| is_expired(row, now) || (row.lease.is_none() && row.crashes > 0);
        let mut lost = Vec::new();
        for event in request.routes {
            let request = ClaimRequest { routes: std::slice::from_ref(event), ..*request };
            let free = self.due_by_event(&request, now, &is_free);
            let first_free = free.first().and_then(|rows| rows.first()).map(|(due, _)| *due);
            let rows = self.due_by_event(&request, now, &is_lost).into_iter().flatten();
            lost.extend(rows.filter(|(due, _)| first_free.is_none_or(|first| *due <= first)));
        }
        lost.sort_unstable();
        lost.into_iter().map(|(_, id)| id).collect()
    }

    /// Due rows without an ordering key, grouped by event and sorted by due time. The event with the oldest row comes
    /// first.
    pub(super) fn due_by_event(
        &self,
        request: &ClaimRequest<'_>,
        now: DateTime<Utc>,
        state: &dyn Fn(&OutboxRow) -> bool,
    ) -> Vec<Vec<(DateTime<Utc>, RowId)>> {
        let due = |event: &EventName| {
            let is_due = |row: &&OutboxRow| {
                row.finished_at.is_none()
                    && row.envelope.ordering_key.is_none()
                    && row.turn_at <= now
                    && row.envelope.event_name() == *event
                    && request.since.is_none_or(|since| row.turn_at >= since)
                    && state(row)
            };
            let mut due: Vec<_> =
                self.rows.values().filter(is_due).map(|row| (row.turn_at, row.id)).collect();
            due.sort_unstable();
            due
        };
        let mut events: Vec<_> = request.routes.iter().map(due).filter(|rows| !rows.is_empty()).collect();
        events.sort_by_key(|rows| rows[0].0);
        events
    }

    /// Records a crash for the rows in `selection.crashed`, and releases the rows in `selection.reset`.
    pub(super) fn apply_recovery(
        &mut self,
        selection: &Selection<'_>,
        now: DateTime<Utc>,
        claimed: &mut Claimed,
    ) {
        claimed.needs_idle_relay |= selection.needs_idle_relay;
        for id in &selection.crashed {
            let Some(row) = self.rows.get_mut(id) else { continue };
            let entry = lose_attempt(row, now);
            row.crashes += 1;
            self.record([entry]);
        }
        for id in &selection.reset {
            self.rows.get_mut(id).map(reset);
        }
    }

    pub(super) fn take(
        &mut self,
        id: RowId,
        request: &ClaimRequest<'_>,
        now: DateTime<Utc>,
    ) -> Option<ClaimedRow> {
        let row = self.rows.get_mut(&id)?;
        row.status = Status::Claimed;
        row.attempts += 1;
        row.claims += 1;
        row.turn_at = row.turn_at.min(now);
        row.lease = Some(Lease {
            token: request.token,
            claimed_by: request.claimed_by.to_owned(),
            expires_at: after(now, request.lease),
        });
        Some(claimed(row.clone(), now))
    }
}
