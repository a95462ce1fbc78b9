//! Runs the steps of a catch-up, which turns past events into deliveries for a handler.
//!
//! No relay may claim a row of an affected key between a step's snapshot and its commit: the handler would
//! get that row before the past events. So a step first reads which keys it needs, and puts a hold on them.

use super::{
    control::{self, CATCH_UP, to_json},
    deliveries,
    holds::Hold,
    purge, turns,
};
use crate::{
    db::{
        Db, MAX_TRANSACTION_BYTES, Name, Query, Result, Time, Update, back_off_after_conflict, is_cache_full,
        number,
    },
    rows::{
        Fields, Stored, by_ids, copies_of, date, first_replays, first_rows, ids, lock, of_messages, read,
    },
    setup::index,
};
use mongodb::bson::{Document, doc};
use outbox_core::{
    RowId, StoreErrorKind,
    operate::HandlerState,
    spi::{
        MAX_CANDIDATES,
        catch_up::{Job, PastRow, Reached, STILL_UNCERTAIN, Step},
        delivery::{Table, queue_key, queue_name},
        store_rules::{is_unhandled, new_delivery, operated, past, past_row, set_uncertain},
        test_time,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long one batch of a catch-up (resending past events to a handler) is retried after write conflicts, each time
/// with half as many rows.
const STEP_RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a catch-up (resending past events to a handler) waits for relays to finish claimed rows, when it returns to
/// ordering keys that it had deferred as busy.
const MARK_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a catch-up (resending past events to a handler) checks whether the ordering keys that it waits for still
/// have claimed rows.
const MARK_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How many pages of old rows the server passes over in one step. It does so while the step holds its ordering keys.
const SCANNED_PAGES: i64 = 50;

pub(super) async fn step(db: &Db, step: &mut Step) -> Result<()> {
    let started = Instant::now();
    let rows = step.rows;
    let mut conflicts = 0;
    loop {
        let mut next = step.clone();
        next.rows = rows.checked_shr(conflicts).unwrap_or(0).max(1);
        match Box::pin(try_step(db, next)).await {
            Err(error)
                if (error.kind() == StoreErrorKind::Conflict || is_cache_full(&error))
                    && started.elapsed() < STEP_RETRY_TIMEOUT =>
            {
                conflicts += 1;
            }
            outcome => {
                *step = outcome?;
                step.rows = rows;
                return Ok(());
            }
        }
        back_off_after_conflict(conflicts).await;
    }
}

async fn try_step(db: &Db, mut step: Step) -> Result<Step> {
    let now = db.clock().await?;
    let scanned = i64::from(step.rows) * SCANNED_PAGES;
    let keys = if step.dry_run {
        BTreeSet::new()
    } else {
        wanted_keys(&next_rows(db, &mut step, scanned).await?.1, &step)
    };
    let hold = Hold::begin(db, &step.job.handler, keys, now).await?;
    let began = Instant::now();
    // No relay works on the clock of a test.
    let has_relays = test_time().is_none() && !hold.keys.is_empty();
    let outcome = async {
        // A key with many events always has a claimed row, until it is held.
        while has_relays
            && step.is_repeated()
            && began.elapsed() < MARK_WAIT_TIMEOUT
            && !claimed_keys(db, &hold.keys).await?.is_empty()
        {
            sleep(MARK_POLL_INTERVAL).await;
        }
        db.try_transaction(|tx| apply_step(tx, step.clone(), scanned, &hold, now)).await
    };
    let outcome = outcome.await;
    match &outcome {
        // Leave the keys free for a third of the time, so that their new events are delivered too.
        Ok(outcome) if has_relays && outcome.reached != Reached::End => sleep(began.elapsed() / 2).await,
        Ok(_) => {}
        // If this fails too, the hold expires.
        Err(_) => drop(hold.end(db).await),
    }
    outcome
}

fn wanted_keys(rows: &[PastRow], step: &Step) -> BTreeSet<String> {
    rows.iter().filter(|row| step.wants(row)).filter_map(|row| row.key.clone()).collect()
}

async fn apply_step(tx: Db, mut step: Step, scanned: i64, hold: &Hold, now: Time) -> Result<Step> {
    let entry = control::id(CATCH_UP, &step.job.id);
    if step.is_stored
        && !tx.query(Name::Control, doc! { "_id": &entry, "token": &step.job.token }).exists().await?
    {
        step.reached = Reached::TakenOver;
        return hold.end(&tx).await.map(|()| step);
    }
    if !step.is_stored && !step.dry_run {
        lock(&tx, [purge::LOCK].into()).await?;
    }
    let (firsts, rows) = next_rows(&tx, &mut step, scanned).await?;
    let keys = wanted_keys(&rows, &step);
    let mut busy = claimed_keys(&tx, &keys).await?;
    // Keys without a hold count as busy: their rows were claimed after the step chose its keys.
    busy.extend(keys.difference(&hold.keys).cloned());
    let copies = deliveries_of(&tx, &step.job.handler, &firsts).await?;
    // The query reads past all deliveries of earlier steps.
    let matters = |row: &&PastRow| step.wants(row) && (step.dry_run || copies.contains_key(&row.id));
    let checked = rows.iter().filter(matters).filter_map(|row| row.key.clone()).collect();
    let mixed = mixed_keys(&tx, &step.job, &checked).await?;
    let delivery = |id| Some(past(&copies.get(&id)?.last()?.row));
    let chosen = step.choose(&rows, &busy, &mixed, purge::deleted_until(&tx).await?, delivery);
    if !step.dry_run {
        let replaced = chosen.iter().filter_map(|id| copies.get(id)).flatten();
        tx.delete(Name::Rows(Table::Deliveries), ids(replaced.map(Stored::id)), doc! {}).await?;
        let token = |row: &PastRow| {
            copies.get(&row.id).into_iter().flatten().map(|copy| copy.row.claims).fold(row.claims, i64::max)
        };
        add(&tx, &step, chosen, rows.iter().map(|row| (row.id, token(row))).collect(), now).await?;
        move_history(&tx, &step.job.handler, &firsts, &copies).await?;
    }
    step.advance(&rows);
    if step.is_stored {
        step.job.stored_at = now;
        let job = doc! { "token": &step.job.token, "job": to_json(&step.job), "at": date(now) };
        tx.update(Name::Control, vec![Update::upsert(entry, doc! { "$set": job })]).await?;
    } else if !step.dry_run {
        control::remove(&tx, CATCH_UP, &step.job.id).await?;
    }
    hold.end(&tx).await.map(|()| step)
}

/// Reads the next batch of past events to resend to a handler: their original rows and their current states. Lowers
/// `step.rows` if the payloads are too large for one transaction, or if the next `scanned` rows have too few candidates.
async fn next_rows(tx: &Db, step: &mut Step, scanned: i64) -> Result<(Vec<Stored>, Vec<PastRow>)> {
    let size = step.rows;
    let after = doc! { "_id": { "$gt": step.job.after.unwrap_or(0) }, "replay": 0 };
    let page = read(in_order(tx, &after).limit(size), Fields::WithoutPayload).await?;
    let page = with_states(tx, step, page).await?;
    if step.needs_count(&page.1) {
        let mut all = 0;
        for query in candidates(tx, step.job.since, &doc! {}) {
            all += query.limit(MAX_CANDIDATES).count().await?;
        }
        step.candidates = Some(all);
    }
    let ids = if step.prefers_candidates(&page.1) {
        step.rows = size;
        let mut ids = BTreeSet::new();
        for query in candidates(tx, step.job.since, &after) {
            ids.extend(row_ids(query.sort(doc! { "_id": 1 }).limit(size)).await?);
        }
        ids.into_iter().take(size as usize).collect()
    } else if step.has_few_candidates(&page.1) {
        step.rows = size;
        scan_for_candidates(tx, step, &after, scanned).await?
    } else {
        return Ok(page);
    };
    with_states(tx, step, by_ids(tx, Table::Outbox, ids, doc! {}, Fields::WithoutPayload).await?).await
}

fn in_order<'a>(tx: &'a Db, filter: &Document) -> Query<'a> {
    tx.query(Name::Rows(Table::Outbox), filter.clone()).index(index::ID).sort(doc! { "_id": 1 })
}

async fn row_ids(query: Query<'_>) -> Result<Vec<RowId>> {
    Ok(query.ids().await?.iter().filter_map(number).map(RowId).collect())
}

/// Lets the server find a page of candidates among the next `scanned` rows. If those have too few, the page ends with the row
/// that follows them, so that the next step continues from there.
async fn scan_for_candidates(tx: &Db, step: &mut Step, after: &Document, scanned: i64) -> Result<Vec<RowId>> {
    let is_candidate = doc! { "$or": candidate_kinds(step.job.since).map(|(_, kind)| kind).to_vec() };
    let found = in_order(tx, after).limit(scanned).then(doc! { "$match": is_candidate });
    let mut ids = row_ids(found.limit(step.rows)).await?;
    if ids.len() < step.rows as usize
        && let [following] = row_ids(in_order(tx, after).then(doc! { "$skip": scanned }).limit(1)).await?[..]
    {
        ids.push(following);
        step.rows = u32::try_from(ids.len()).unwrap_or(step.rows);
    }
    Ok(ids)
}

/// Returns the index and the filter of each kind of row that can matter to a catch-up from the time `since`; see
/// [`Step::candidates`].
fn candidate_kinds(since: Time) -> [(&'static str, Document); 4] {
    [
        (index::FINISHED, doc! { "finished_at": { "$gte": date(since) } }),
        (index::RESOLVED, doc! { "resolved_at": { "$gte": date(since) } }),
        (index::QUEUE, doc! { "queue": { "$gt": "" } }),
        (index::DEAD, doc! { "unresolved": true }),
    ]
}

fn candidates<'a>(tx: &'a Db, since: Time, filter: &Document) -> [Query<'a>; 4] {
    candidate_kinds(since).map(|(index, mut kind)| {
        kind.extend(filter.clone());
        tx.query(Name::Rows(Table::Outbox), kind).index(index)
    })
}

/// Keeps as many rows as fit into a transaction, and reads their current states.
async fn with_states(
    tx: &Db,
    step: &mut Step,
    mut firsts: Vec<Stored>,
) -> Result<(Vec<Stored>, Vec<PastRow>)> {
    let bytes_before =
        firsts.iter().scan(0, |bytes, stored| Some(std::mem::replace(bytes, *bytes + stored.bytes)));
    let fitting = bytes_before.take_while(|bytes| *bytes < MAX_TRANSACTION_BYTES).count();
    if fitting < firsts.len() {
        firsts.truncate(fitting);
        step.rows = u32::try_from(fitting).unwrap_or(step.rows);
    }
    let replays = copies_of(tx, Table::Outbox, &firsts).await?;
    let state = |Stored { row, .. }: &Stored| {
        let has_header = step.job.header.as_ref().is_none_or(|header| header.matches(&row.envelope.headers));
        past_row(row, Stored::copies(&replays, row).last().copied().unwrap_or(row), has_header)
    };
    let rows = firsts.iter().map(state).collect();
    Ok((firsts, rows))
}

/// Returns the ordering keys among `keys` that have a claimed row.
async fn claimed_keys(tx: &Db, keys: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let leased = doc! { "lease": { "$exists": true } };
    let replays = first_replays(tx, Table::Outbox, &Vec::from_iter(keys), leased.clone(), 1).await?;
    let others = first_rows(tx, Table::Outbox, Vec::from_iter(keys.clone()), leased, 1).await?;
    Ok(others.into_keys().chain(replays.iter().filter_map(Stored::key).map(str::to_owned)).collect())
}

/// Returns the ordering keys among `keys` for which the handler has an unfinished delivery or a dead letter that the job doesn't
/// select.
async fn mixed_keys(tx: &Db, job: &Job, keys: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    if keys.is_empty() || !job.is_partial() {
        return Ok(BTreeSet::new());
    }
    let header = job.header.as_ref().map(|header| {
        doc! { "headers": { "$elemMatch": { "name": header.name(), "value": header.value() } } }
    });
    let event = job.event.as_ref().map(|event| doc! { "event_type": queue_name(&job.handler, event) });
    let selected: Vec<_> = header.into_iter().chain(event).collect();
    let other = if job.is_limited() {
        Document::new()
    } else {
        doc! { "$nor": [{ "$and": selected }] }
    };
    let queued: BTreeSet<_> = keys.iter().map(|key| queue_key(&job.handler, key)).collect();
    let found = deliveries::open_keys(tx, &queued, other).await?;
    Ok(keys.iter().filter(|key| found.contains(&queue_key(&job.handler, key))).cloned().collect())
}

/// Returns the handler's existing deliveries of these outbox rows, including replayed copies, grouped by the id of the
/// outbox row.
async fn deliveries_of(tx: &Db, handler: &str, rows: &[Stored]) -> Result<BTreeMap<RowId, Vec<Stored>>> {
    let events: BTreeMap<_, _> =
        rows.iter().map(|stored| (stored.row.envelope.message_id, &stored.row)).collect();
    let mut by_row: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for copy in of_messages(tx, Table::Deliveries, events.keys().copied().collect()).await? {
        let own = &copy.row.envelope;
        let event = events[&copy.row.envelope.message_id];
        if own.occurred_at == event.envelope.occurred_at
            && own.event_type == queue_name(handler, &event.envelope.event_type)
        {
            by_row.entry(event.id).or_default().push(copy);
        }
    }
    Ok(by_row)
}

/// Gives the failures of the deliveries in `earlier` to the deliveries that have replaced them.
async fn move_history(
    tx: &Db,
    handler: &str,
    rows: &[Stored],
    earlier: &BTreeMap<RowId, Vec<Stored>>,
) -> Result<()> {
    if earlier.is_empty() {
        return Ok(());
    }
    let update = |(event, copies): (RowId, Vec<Stored>)| {
        let new = copies.first()?.id();
        let old = earlier.get(&event).filter(|old| old[0].id() != new)?;
        Some(Update::many(
            doc! { "row": { "$in": ids(old.iter().map(Stored::id)) } },
            doc! { "$set": { "row": new.0 } },
        ))
    };
    let updates = deliveries_of(tx, handler, rows).await?.into_iter().filter_map(update).collect();
    tx.update(Name::Attempts(Table::Deliveries), updates).await.map(drop)
}

/// Adds the deliveries of the chosen events. `tokens` has the fencing token from which each continues.
async fn add(
    tx: &Db,
    step: &Step,
    chosen: Vec<RowId>,
    tokens: BTreeMap<RowId, i64>,
    now: Time,
) -> Result<()> {
    let rows = by_ids(tx, Table::Outbox, chosen, doc! {}, Fields::All).await?;
    let keys: BTreeSet<_> = rows.iter().filter_map(Stored::key).map(str::to_owned).collect();
    let handler = &step.job.handler;
    let record_delivery = |stored: &Stored| {
        let mut row = stored.row.clone();
        row.progress.insert(handler.clone(), HandlerState::Done);
        stored.changed_to(&row)
    };
    let updates =
        rows.iter().filter(|stored| is_unhandled(&stored.row)).filter_map(record_delivery).collect();
    tx.update(Name::Rows(Table::Outbox), updates).await?;
    let action = operated(&step.job.by, step.job.reason.as_deref());
    let delivery = |stored: Stored| {
        let id = stored.id();
        let mut delivery = new_delivery(handler, &stored.into_row()?, Some(action.clone()), now);
        (delivery.give_up_at, delivery.claims) = (None, tokens[&id]);
        if step.uncertain.contains(&id) {
            set_uncertain(&mut delivery, handler, STILL_UNCERTAIN);
        }
        Ok(delivery)
    };
    deliveries::add(tx, rows.into_iter().map(delivery).collect::<Result<_>>()?, now).await?;
    // A delivery from an earlier step may be postponed behind a delivery that this step has replaced.
    turns::pass_on(tx, Table::Deliveries, keys.iter().map(|key| queue_key(handler, key)).collect(), now).await
}
