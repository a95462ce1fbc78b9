//! Deletes some messages of an erasure from all tables, in one transaction.

use super::list;
use crate::{
    connection::GuardedTransaction,
    sql::{
        Fault, fault,
        lists::one_of,
        setup::HIDING_POLICIES,
        template::{Param, Params},
    },
    store::{
        SeaOrmStore,
        clock::clock,
        control::deletions,
        convert::{RowReader, store_error},
    },
};
use outbox_core::{
    MessageId, StoreError, StoreErrorKind,
    operate::{Erase, ListedRow},
    spi::{code, delivery::Table, lane},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr};
use std::collections::BTreeSet;
use uuid::Uuid;

/// Locks rows by their ids. With a lock in the query by message ids, MySQL could scan the table, and wait for each open save.
const LOCK_ROWS: &str = "SELECT id FROM {with_ids outbox}{lock}";

const DELETE_ROWS: &str = "{delete outbox} FROM {with_ids outbox}";
const DELETE_ATTEMPTS: &str = "DELETE FROM {attempts} WHERE outbox_id {ids}";

/// Selects the row ids in the failure history of the listed messages. The history outlives a successful delivery. The
/// query scans the whole table, so it takes no locks.
const OTHER_ATTEMPTS: &str = "SELECT DISTINCT outbox_id FROM {attempts} WHERE message_id IN (:messages)";

const DELETE_EFFECTS: &str = "DELETE FROM {effects} WHERE message_id IN (:messages)";

const PROBE: &str = "SELECT id FROM {outbox} WHERE 1 = 0";

/// The tables of an erasure, with the commands that have to reach all their rows, in the letters of `pg_policy`.
const COMMANDS: [(&str, &str); 7] = [
    ("outbox", "rwd"),
    ("outbox_deliveries", "rwd"),
    ("outbox_attempts", "rd"),
    ("outbox_delivery_attempts", "rd"),
    ("outbox_effects", "rd"),
    ("outbox_lanes", "rw"),
    ("outbox_control", "r"),
];

/// Rows of both tables, with their ids as they are stored.
type RowsOfTables = Vec<(Table, ListedRow)>;

/// Fails if row-level security can hide rows from an erasure, which would then report success.
pub(super) async fn check(store: &SeaOrmStore) -> Result<(), StoreError> {
    if store.dialect.backend != DbBackend::Postgres {
        return Ok(());
    }
    let tables = COMMANDS.map(|(table, commands)| vec![store.names.qualified(table).into(), commands.into()]);
    let statement =
        store.statement(HIDING_POLICIES, &Params::default().with("tables", Param::Rows(tables.to_vec())));
    let found = store.db.query_all_raw(statement).await;
    let fixes = found.and_then(|rows| rows.iter().map(|row| row.try_get_by_index(0)).collect());
    let fixes: Vec<String> = fixes.map_err(|error| store_error("erase events", error))?;
    let text = format!(
        "nothing was erased, because row-level security can hide rows from this login; use a login to which no policy applies. \
         If this one may see the events of all tenants, drop its restrictive policies, and run {}",
        code(&fixes.join(" "))
    );
    if fixes.is_empty() { Ok(()) } else { Err(StoreError::new(StoreErrorKind::Denied, text)) }
}

/// Returns the store of the service's received events, if its tables exist.
pub(super) async fn received(store: &SeaOrmStore) -> Result<Option<SeaOrmStore>, DbErr> {
    let tables = store.received_tables.or_else(|| store.names.names().for_received_events());
    let Some(received) = tables.map(|tables| store.sibling(tables)) else { return Ok(None) };
    let exists = match received.db.query_all_raw(received.statement(PROBE, &Params::default())).await {
        Ok(_) => true,
        Err(error) => match fault(&error) {
            Fault::Schema => false,
            // To a login with privileges only for single tables, MySQL also denies a table that doesn't exist.
            Fault::Denied => store.dialect.backend != DbBackend::MySql,
            _ => return Err(error),
        },
    };
    Ok(exists.then_some(received))
}

/// Deletes the `messages` that the request allows from all tables, and returns their number.
pub(in crate::store) async fn erase(
    store: &SeaOrmStore,
    request: &Erase<'_>,
    messages: &[MessageId],
) -> Result<u64, DbErr> {
    let now = clock(store).await?;
    let params = Params::default().with("messages", one_of(messages.iter().map(|id| id.as_uuid())));
    let tx = store.begin().await?;
    // Like claims, lock the lanes first.
    let seen = rows(store, &tx, &params).await?;
    let lanes = seen.iter().filter_map(|(_, row)| row.ordering_key.as_deref()).map(lane).collect();
    store.lock_lanes(&tx, lanes).await?;
    let erasable = request.erasable(lock_rows(store, &tx, &params, seen).await?, now);
    for table in Table::ALL {
        delete(&store.of(table), &tx, &of_table(&erasable, table)).await?;
    }
    let erased: BTreeSet<_> = erasable.iter().map(|(_, row)| row.message_id.as_uuid()).collect();
    if !erased.is_empty() {
        let params = Params::default().with("messages", one_of(erased.iter().copied()));
        store.execute(&tx, DELETE_EFFECTS, &params).await?;
        for table in Table::ALL {
            delete_other_attempts(&store.of(table), &tx, &params).await?;
        }
        deletions::advance_watermark(store, &tx, "erase", store.later(std::time::Duration::ZERO)).await?;
    }
    tx.commit().await?;
    Ok(erased.len() as u64)
}

async fn delete_other_attempts(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    messages: &Params,
) -> Result<(), DbErr> {
    let rows = tx.query_all_raw(store.statement(OTHER_ATTEMPTS, messages)).await?;
    let ids = rows.iter().map(|row| row.try_get_by_index(0)).collect::<Result<Vec<i64>, _>>()?;
    for ids in ids.chunks(500) {
        let params = Params::default().with("ids", store.dialect.ids(ids.iter().copied()));
        store.execute(tx, DELETE_ATTEMPTS, &params).await?;
    }
    Ok(())
}

fn of_table(rows: &[(Table, ListedRow)], table: Table) -> Vec<&ListedRow> {
    rows.iter().filter(|(own, _)| *own == table).map(|(_, row)| row).collect()
}

/// Locks the rows in `seen`, and returns the current rows of their messages. A replay or a hand-over can add rows until then,
/// which are locked too.
async fn lock_rows(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    params: &Params,
    mut seen: RowsOfTables,
) -> Result<RowsOfTables, DbErr> {
    let mut locked = Table::ALL.map(|_| BTreeSet::new());
    loop {
        let mut is_complete = true;
        for (table, locked) in Table::ALL.into_iter().zip(&mut locked) {
            let new: Vec<_> =
                of_table(&seen, table).iter().map(|row| row.id.0).filter(|id| locked.insert(*id)).collect();
            if !new.is_empty() {
                is_complete = false;
                let ids = Params::default().with("ids", store.dialect.ids(new.into_iter()));
                tx.query_all_raw(store.of(table).statement(LOCK_ROWS, &ids)).await?;
            }
        }
        if is_complete {
            return Ok(seen);
        }
        seen = rows(store, tx, params).await?;
    }
}

/// Reads the rows of the messages. It omits a message with an unreadable row, which may still be owed to a handler.
async fn rows(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    messages: &Params,
) -> Result<RowsOfTables, DbErr> {
    let mut rows = Vec::new();
    let mut damaged = BTreeSet::new();
    for table in Table::ALL {
        for found in tx.query_all_raw(list::of_messages(&store.of(table), messages)).await? {
            if let Ok(row) = RowReader::of(&found).and_then(|reader| list::read(&reader, true)) {
                rows.push((table, row));
            } else {
                damaged.insert(found.try_get::<Uuid>("", "message_id")?);
            }
        }
    }
    rows.retain(|(_, row)| !damaged.contains(&row.message_id.as_uuid()));
    Ok(rows)
}

/// Deletes rows with their failure history, and makes the next row of each ordering key claimable. That row may belong
/// to another aggregate.
async fn delete(store: &SeaOrmStore, tx: &GuardedTransaction, rows: &[&ListedRow]) -> Result<(), DbErr> {
    if rows.is_empty() {
        return Ok(());
    }
    let params = Params::default().with("ids", store.dialect.ids(rows.iter().map(|row| row.id.0)));
    store.execute(tx, DELETE_ATTEMPTS, &params).await?;
    if store.execute(tx, DELETE_ROWS, &params).await? < rows.len() as u64 {
        return Err(DbErr::Custom(
            "a trigger or a rule has kept rows from being deleted; disable it".to_owned(),
        ));
    }
    let keys: BTreeSet<_> = rows.iter().filter_map(|row| row.ordering_key.clone()).collect();
    store.give_turns(tx, &Vec::from_iter(keys)).await
}
