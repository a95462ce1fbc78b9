//! Finds out whether one ordering key is blocked. The snapshot lists only some of the keys if many are.

use crate::{context::Context, failure::Failure};
use outbox_core::{
    EventName, RowId, Status,
    operate::{BlockCause, BlockedKey, ListFilter, ListRequest, ListedRow, StateFilter},
};
use std::collections::BTreeSet;

/// Returns how a key is blocked, in the outbox and in the queue of each handler. It reads the key's rows unless the snapshot has it.
pub(crate) async fn of_key(cx: &Context, key: &str) -> Result<Vec<BlockedKey>, Failure> {
    let snapshot = cx.snapshot()?;
    let mut blocked: Vec<_> = snapshot.keys.iter().filter(|known| known.key == key).cloned().collect();
    if !blocked.is_empty() {
        return Ok(blocked);
    }
    let mut filter = ListFilter::default();
    filter.ordering_key = Some(key.to_owned());
    filter.state = StateFilter::Unresolved;
    let mut dead = rows(cx, &filter).await?;
    let proceeds =
        |row: &ListedRow| snapshot.signals.relays.iter().any(|relay| relay.proceed.contains(&row.event_type));
    dead.retain(|row| row.replay == 0 && !proceeds(row));
    filter.state = StateFilter::Live;
    let live = rows(cx, &filter).await?;

    let mut queues = BTreeSet::new();
    for head in dead.into_iter().chain(live) {
        if !queues.insert(head.handler.clone()) {
            continue;
        }
        let Some((cause, newest)) = cause(cx, &head).await? else { continue };
        filter.without_deliveries = head.handler.is_none();
        filter.handler.clone_from(&head.handler);
        let request =
            ListRequest { after: Some(head.id), limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter) };
        let behind = cx.shared.list(&request).await?;
        let followers = behind.rows.iter().filter(|row| row.id != newest).count() as u64;
        blocked.push(BlockedKey {
            key: key.to_owned(),
            head: head.id,
            newest,
            cause,
            since: head.finished_at.unwrap_or(head.created_at),
            followers: if behind.next.is_some() { BlockedKey::MAX_FOLLOWERS } else { followers },
            event: EventName::stored(head.event_type, u16::try_from(head.event_version).unwrap_or_default()),
        });
    }
    Ok(blocked)
}

async fn rows(cx: &Context, filter: &ListFilter) -> Result<Vec<ListedRow>, Failure> {
    Ok(cx.shared.list(&ListRequest { limit: ListRequest::MAX_LIMIT, ..ListRequest::new(filter) }).await?.rows)
}

/// Returns why the first row of a key blocks it, and the row to replay or skip. Returns `None` if the row doesn't block its key.
async fn cause(cx: &Context, head: &ListedRow) -> Result<Option<(BlockCause, RowId)>, Failure> {
    let snapshot = cx.snapshot()?;
    Ok(match head.known_status() {
        Some(Status::Dead) => {
            let copies = cx.shared.rows_of(head.message_id).await?;
            let copies = copies.iter().filter(|row| row.handler == head.handler);
            let newest = copies.max_by_key(|row| row.replay).unwrap_or(head);
            Some((
                if newest.finished_at.is_none() { BlockCause::Replaying } else { BlockCause::Dead },
                newest.id,
            ))
        }
        _ if snapshot.is_unroutable(head) => Some((BlockCause::Unroutable, head.id)),
        Some(Status::Pending) if head.error_class.is_some() && head.available_at > snapshot.now() => {
            Some((BlockCause::Backoff { until: head.available_at }, head.id))
        }
        _ => None,
    })
}
