//! Writes the results of claimed rows. It needs a transaction: an update of many documents is atomic only for each of them, and a later
//! row of a key must not be marked without the earlier ones.

use super::{control, deliveries, history, turns};
use crate::{
    db::{Db, MAX_TRANSACTION_BYTES, Name, Result, Time, Update, back_off_after_conflict, is_retryable},
    rows::{Fields, Stored, binary, by_ids, dispatched, ids, of_messages},
};
use mongodb::bson::doc;
use outbox_core::{
    OutboxRow, RowId, StoreError, StoreErrorKind,
    spi::{
        Mark, MarkReport, MarksHeldUp, Transition,
        delivery::{MarkedRow, Table, by_token, writable_marks},
        store_rules::{HistoryEntry, apply, is_deleted_by, owed_deliveries, resolve_if_earlier},
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// The number of attempts to write the results of a batch of rows in one transaction, before the batch is split by
/// ordering key.
const MAX_BATCH_ATTEMPTS: u32 = 3;

pub(super) async fn mark(db: &Db, marks: &[Mark], now: Time) -> Result<MarkReport> {
    let mut lost = 0;
    let mut held_up = BTreeSet::new();
    for table in Table::ALL {
        let marks = table.marks(marks);
        if marks.is_empty() || write_successes(db, table, &marks, now).await? {
            continue;
        }
        let (lost_here, locked) = Box::pin(write_in_chunks(db, table, &marks, now)).await?;
        lost += lost_here;
        held_up.extend(locked.into_iter().map(|id| table.id(id)));
    }
    if held_up.is_empty() {
        return Ok(MarkReport { marked: marks.len() as u64 - lost, lost });
    }
    Err(StoreError::new(StoreErrorKind::Conflict, "cannot mark all rows")
        .with_source(MarksHeldUp { rows: held_up, lost }))
}

/// Writes marks without reading the rows: the fast path for when all rows succeeded and no lease was lost. Returns
/// `false`, having written nothing, in any other case.
async fn write_successes(db: &Db, table: Table, marks: &[Mark], now: Time) -> Result<bool> {
    let are_all =
        |transition: Transition| marks.iter().all(|mark| mark.transition == transition && !mark.is_replay);
    let deletes = are_all(Transition::Deleted);
    if !deletes && !are_all(Transition::Dispatched) {
        return Ok(false);
    }
    let write = |tx: Db| async move {
        let mut written = 0;
        for (token, marks) in by_token(marks) {
            let rows = ids(marks.iter().map(|mark| mark.id));
            let mut filter = doc! { "lease.token": binary(token.0) };
            written += if deletes {
                if table == Table::Deliveries {
                    // A delivery with a history is kept, so its mark takes the other path.
                    filter.extend(
                        doc! { "error": { "$exists": false }, "replay": 0, "attempts": { "$lte": 1 } },
                    );
                    filter.insert("operated.reason", doc! { "$not": { "$type": "string" } });
                    filter.insert(
                        "$nor",
                        vec![doc! { "operated": { "$exists": true }, "claims": { "$gt": 2 } }],
                    );
                }
                tx.delete(Name::Rows(table), rows, filter).await?
            } else {
                filter.insert("_id", doc! { "$in": rows });
                tx.update(Name::Rows(table), vec![Update::many(filter, dispatched(now)).by_id()]).await?
            };
        }
        (written == marks.len() as u64)
            .ok_or_else(|| StoreError::new(StoreErrorKind::Conflict, "a lease is lost"))
    };
    match db.try_transaction(write).await {
        Err(error) if error.kind() == StoreErrorKind::Conflict => Ok(false),
        written => written.map(|()| true),
    }
}

/// Writes marks, in several transactions if they copy too many bytes into per-handler queues. Returns the number of
/// dropped results, and the rows whose marks must be retried.
///
/// Within an ordering key, marks after a locked row are deferred. Rows after a result that may have been dropped are
/// released instead of marked.
async fn write_in_chunks(db: &Db, table: Table, marks: &[Mark], now: Time) -> Result<(u64, Vec<RowId>)> {
    if marks.len() == 1 || marks.iter().all(|mark| mark.transition.handed_over().is_empty()) {
        return mark_skipping_locked(db, table, marks, now).await;
    }
    let rows = by_ids(db, table, marks.iter().map(|mark| mark.id).collect(), doc! {}, Fields::Size).await?;
    let rows: BTreeMap<_, _> = rows.iter().map(|stored| (stored.id(), stored)).collect();
    let key_of = |id: RowId| rows.get(&id).and_then(|stored| stored.key());
    let has_key_in =
        |keys: &BTreeSet<&str>, mark: &Mark| key_of(mark.id).is_some_and(|key| keys.contains(key));
    let mut lost = 0;
    let mut held_up = Vec::new();
    let mut broken_keys = BTreeSet::new();
    for mut chunk in chunks(marks, &rows) {
        let behind_lost = chunk.extract_if(.., |mark| {
            !matches!(mark.transition, Transition::Release | Transition::TooLate)
                && has_key_in(&broken_keys, mark)
        });
        let releases: Vec<_> =
            behind_lost.map(|mark| Mark { transition: Transition::Release, ..mark }).collect();
        lost += releases.len() as u64;
        // A locked row that isn't released waits for the end of its lease.
        mark_skipping_locked(db, table, &releases, now).await?;

        let locked_keys = held_up.iter().copied().filter_map(key_of).collect();
        held_up.extend(chunk.extract_if(.., |mark| has_key_in(&locked_keys, mark)).map(|mark| mark.id));
        let (lost_here, locked) = mark_skipping_locked(db, table, &chunk, now).await?;
        lost += lost_here;
        held_up.extend(locked);
        if lost_here > 0 {
            // A row that was deleted can have had any key.
            let suspects =
                if chunk.iter().all(|mark| rows.contains_key(&mark.id)) { &chunk[..] } else { marks };
            broken_keys.extend(suspects.iter().filter_map(|mark| key_of(mark.id)));
        }
    }
    Ok((lost, held_up))
}

/// Splits marks, sorted by id, into chunks that each copy at most [`MAX_TRANSACTION_BYTES`] into per-handler queues. A
/// mark that copies more gets its own chunk.
fn chunks(marks: &[Mark], rows: &BTreeMap<RowId, &Stored>) -> Vec<Vec<Mark>> {
    let mut marks = marks.to_vec();
    marks.sort_by_key(|mark| mark.id);
    let mut chunks: Vec<(u64, Vec<Mark>)> = Vec::new();
    for mark in marks {
        let copied =
            rows.get(&mark.id).map_or(0, |stored| stored.bytes) * mark.transition.handed_over().len() as u64;
        match chunks.last_mut() {
            Some((bytes, chunk)) if *bytes + copied <= MAX_TRANSACTION_BYTES => {
                *bytes += copied;
                chunk.push(mark);
            }
            _ => chunks.push((copied, vec![mark])),
        }
    }
    chunks.into_iter().map(|(_, chunk)| chunk).collect()
}

/// Writes the results of claimed rows, skipping rows that are locked or share their ordering key with a locked row.
/// Returns the number of results dropped, for example for a lost lease, and the ids of the skipped rows.
async fn mark_skipping_locked(db: &Db, table: Table, marks: &[Mark], now: Time) -> Result<(u64, Vec<RowId>)> {
    if marks.is_empty() {
        return Ok((0, Vec::new()));
    }
    for conflicts in 1..=MAX_BATCH_ATTEMPTS {
        match db.try_transaction(|tx| write(tx, table, marks.iter().collect(), now)).await {
            Err(error) if is_retryable(&error) => back_off_after_conflict(conflicts).await,
            written => return Ok((written?, Vec::new())),
        }
    }
    let rows = by_ids(db, table, marks.iter().map(|mark| mark.id).collect(), doc! {}, Fields::State).await?;
    let keys: BTreeMap<_, _> = rows.iter().map(|stored| (stored.id(), stored.key())).collect();
    // A row that was deleted can have had any key.
    let has_all = marks.iter().all(|mark| keys.contains_key(&mark.id));
    let mut parts: BTreeMap<Result<&str, RowId>, Vec<&Mark>> = BTreeMap::new();
    for mark in marks {
        let part = match keys.get(&mark.id) {
            Some(None) => Err(mark.id),
            Some(Some(key)) if has_all => Ok(*key),
            _ => Ok(""),
        };
        parts.entry(part).or_default().push(mark);
    }
    let parts: Vec<_> = parts.into_values().collect();
    let (lost, locked) =
        db.write_skipping_locked(&parts, |tx, parts| write(tx, table, parts.concat(), now)).await?;
    Ok((lost.into_iter().sum(), locked.into_iter().flatten().map(|mark| mark.id).collect()))
}

/// The writes that one transaction makes to store the results of claimed rows.
#[derive(Default)]
struct Changes {
    updates: Vec<Update>,
    deleted: Vec<RowId>,
    history: Vec<HistoryEntry>,
    deliveries: Vec<OutboxRow>,
    /// The successful replays of dead letters. The original dead letters must be recorded as needing no more attention.
    replays: Vec<OutboxRow>,
}

/// Writes the results of claimed rows in `tx`. Returns the number of results that had to be dropped, for example
/// because a lease was lost.
async fn write(tx: Db, table: Table, mut marks: Vec<&Mark>, now: Time) -> Result<u64> {
    marks.sort_by_key(|mark| mark.id);
    let hands_over = marks.iter().any(|mark| !mark.transition.handed_over().is_empty());
    let (fields, queues) = if hands_over {
        (Fields::All, control::queues(&tx).await?)
    } else {
        (Fields::WithoutPayload, BTreeSet::new())
    };
    let rows = by_ids(&tx, table, marks.iter().map(|mark| mark.id).collect(), doc! {}, fields).await?;
    let rows: BTreeMap<_, _> = rows.into_iter().map(|stored| (stored.id(), stored)).collect();
    let mut changes = Changes::default();
    let mut lost = 0;
    for (token, marks) in by_token(marks) {
        let state = |stored: &Stored| MarkedRow {
            key: stored.key().map(str::to_owned),
            is_leased: stored.row.lease.as_ref().is_some_and(|lease| lease.token == token),
        };
        let (writable, dropped) = writable_marks(&marks, |id| rows.get(&id).map(state), &queues);
        lost += dropped;
        for mark in &writable {
            changes.add(&rows[&mark.id], mark, now);
        }
    }
    tx.update(Name::Rows(table), changes.updates).await?;
    tx.delete(Name::Rows(table), ids(changes.deleted), doc! {}).await?;
    history::record(&tx, table, changes.history).await?;
    resolve_earlier(&tx, table, &changes.replays, now).await?;
    deliveries::add(&tx, changes.deliveries, now).await?;
    Ok(lost)
}

impl Changes {
    fn add(&mut self, stored: &Stored, Mark { transition, is_replay, .. }: &Mark, now: Time) {
        self.deliveries.extend(owed_deliveries(&stored.row, transition, now));
        let mut row = stored.row.clone();
        self.history.extend(apply(&mut row, transition, now));
        if is_deleted_by(&stored.row, transition) {
            self.deleted.push(row.id);
        } else {
            self.updates.extend(stored.changed_to(&row));
        }
        if *is_replay && matches!(transition.of_row(), Transition::Dispatched | Transition::Deleted) {
            self.replays.push(row);
        }
    }
}

/// Sets `resolved_at` on the earlier dead letters of the messages in `ended`, so that they need no more attention. Also
/// makes the next row of each affected ordering key claimable.
pub(super) async fn resolve_earlier(tx: &Db, table: Table, ended: &[OutboxRow], now: Time) -> Result<()> {
    let replays: BTreeMap<_, _> =
        ended.iter().map(|row| ((row.envelope.message_id, &*row.envelope.event_type), row.replay)).collect();
    let resolved = |stored: &Stored| {
        let mut row = stored.row.clone();
        resolve_if_earlier(
            &mut row,
            *replays.get(&(stored.row.envelope.message_id, &*stored.row.envelope.event_type))?,
            now,
        );
        stored.changed_to(&row)
    };
    let copies = of_messages(tx, table, replays.keys().map(|(message, _)| *message).collect()).await?;
    tx.update(Name::Rows(table), copies.iter().filter_map(resolved).collect()).await?;
    turns::pass_on(tx, table, ended.iter().filter_map(|row| row.envelope.ordering_key.clone()).collect(), now)
        .await
}
