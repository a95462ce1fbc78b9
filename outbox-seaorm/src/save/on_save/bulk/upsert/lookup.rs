//! Finds and locks the existing rows of models.

use super::{outcome::invalid_upsert_error, target::Target};
use crate::{
    save::{
        SaveError,
        insert::lock_keys,
        on_save::{
            bulk::rows::{by_primary_keys, lock_latest, padded, statement_parts},
            change::OnSaveEntity,
        },
        root::lock_in_key_order,
        savepoint, scope,
        snapshot::despite_snapshot,
    },
    sql::{
        Dialect, any_of,
        lists::one_of,
        names::TableNames,
        refuses_lock,
        template::{Params, statement},
    },
};
use sea_orm::{
    ActiveModelTrait, Condition, ConnectionTrait, DbBackend, DbErr, FromQueryResult, Iterable, ModelTrait,
    QueryFilter, QuerySelect, QueryTrait, Select,
    sea_query::{CaseStatement, Expr},
};
use std::collections::{BTreeSet, HashSet};

/// A row, with the positions of the first and the last model of its statement that mean it.
struct Match<M> {
    row: M,
    first: usize,
    last: usize,
}

/// The result of a lookup.
pub(super) enum Found<M> {
    /// The row of each model, if it has one.
    Rows(Vec<Option<M>>),
    /// Several models mean one row, although their values differ.
    Shared,
    /// PostgreSQL's snapshot may show a row that is gone. A conflict clause doesn't depend on the snapshot.
    Outdated,
}

/// Looks up the rows of models, and locks them. If the table has an index, it doesn't lock where a row is missing, because
/// MySQL would lock the gap in the index, and concurrent inserts would deadlock.
pub(super) async fn find<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
) -> Result<Found<E::Model>, DbErr> {
    let models: Vec<_> = models.iter().collect();
    let lock = match tx.get_database_backend() {
        DbBackend::MySql if target.scans_with_locks => Lock::Matching,
        DbBackend::MySql => Lock::Found,
        DbBackend::Postgres if !target.catalogue.forbids_locks || target.catalogue.has_fixed_snapshot => {
            Lock::Matching
        }
        _ => Lock::None,
    };
    let read = matches(tx, target, &models, lock);
    let has_fallback = target.catalogue.has_fixed_snapshot && target.clause().is_some();
    let Some(matches) = unless_outdated(tx, has_fallback, read).await? else { return Ok(Found::Outdated) };
    let mut rows = vec![None; models.len()];
    let mut keys = HashSet::new();
    for Match { row, first, last } in matches {
        if first != last || !keys.insert(row.get_primary_key_value()) {
            return Ok(Found::Shared);
        }
        if rows[first].replace(row).is_some() {
            return Err(several_rows_error::<E>());
        }
    }
    Ok(Found::Rows(rows))
}

pub(super) fn several_rows_error<E: OnSaveEntity>() -> DbErr {
    invalid_upsert_error::<E>(
        "has found several rows for one model, so its columns aren't those of a unique index",
        "name all columns of the index, or give its definition to `on_conflict_with`",
    )
}

/// Takes the locks of a whole call in one order, so that calls with the same rows in any order can't deadlock.
///
/// A row that doesn't exist has no lock, and sorting the inserts would change their generated ids and put children before
/// their parents. So an ordering key stands in for it. On MySQL, one stands in for each row, because a transaction can't
/// see the rows that were inserted while it waited.
pub(super) async fn lock_in_order<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
    locks_rows: bool,
) -> Result<(), DbErr> {
    let mut models: Vec<_> = models.iter().collect();
    match tx.get_database_backend() {
        DbBackend::Postgres => {}
        DbBackend::MySql => return lock_stand_ins(tx, target, &models).await,
        // SQLite has one writer.
        _ => return Ok(()),
    }
    let mut found = Vec::new();
    // Without an index, a row that exists needs its key too: it can be deleted before it is locked.
    if target.has_index() {
        found = matches(tx, target, &models, Lock::None).await?;
        let known: HashSet<_> =
            found.iter().map(|found| target.similarity_key(models[found.first])).collect();
        models.retain(|model| !known.contains(&target.similarity_key(model)));
    }
    lock_stand_ins(tx, target, &models).await?;
    if !locks_rows {
        return Ok(());
    }
    found.extend(matches(tx, target, &models, Lock::None).await?);
    let rows: Vec<_> = found.into_iter().map(|found| found.row).collect();
    let lock = async {
        for part in rows.chunks(MAX_ORDERED_LOCKS / E::PrimaryKey::iter().count()) {
            lock_latest::<E>(tx, by_primary_keys::<E>(tx, part)).await?;
        }
        Ok(())
    };
    unless_outdated(tx, target.catalogue.has_fixed_snapshot && !rows.is_empty(), lock).await.map(drop)
}

/// The maximum number of key values in a statement with which PostgreSQL sorts and locks rows.
const MAX_ORDERED_LOCKS: usize = 30_000;

async fn lock_stand_ins<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[&E::ActiveModel],
) -> Result<(), DbErr> {
    // An import needs the keys only against duplicates, which an index prevents.
    if (scope::is_without_events() && target.has_index()) || scope::is_capturing() {
        return Ok(());
    }
    // A short hash keeps the values, which may be personal data, out of the outbox's tables.
    let key = |values: String| format!("upsert:{:08x}", fnv1a(&format!("{} {values}", E::NAME)));
    let keys: BTreeSet<_> = if target.lacks_index_on_mysql() {
        // One key for the table, because two lookups that lock the same gap would deadlock when they insert.
        [key(String::new())].into()
    } else {
        models.iter().filter_map(|model| target.similarity_key(model)).map(key).collect()
    };
    let keys = keys.iter().map(String::as_str).collect::<Vec<_>>();
    let lock = async {
        lock_keys(tx, E::TABLES, &keys).await?;
        if tx.get_database_backend() == DbBackend::Postgres && !target.has_index() {
            rewrite_keys(tx, E::TABLES, &keys).await?;
        }
        Ok(())
    };
    savepoint::if_outbox_exists(tx, lock).await.map_err(|error| SaveError::of_outbox(error).into())
}

/// Gives locked keys a new row version on PostgreSQL. A transaction whose snapshot misses the rows of this call then gets a
/// serialisation failure when it locks one of the keys, instead of inserting its row again.
async fn rewrite_keys(tx: &impl ConnectionTrait, tables: TableNames, keys: &[&str]) -> Result<(), DbErr> {
    const SQL: &str = "UPDATE {keys} SET locked_at = locked_at WHERE ordering_key IN (:keys)";
    let names = tables.for_backend(DbBackend::Postgres);
    for part in keys.chunks(1_024) {
        let params = Params::default().with("keys", one_of(part.iter().copied()));
        tx.execute_raw(statement(DbBackend::Postgres, &names, SQL, &params)).await?;
    }
    Ok(())
}

/// A hash that is stable across builds, unlike the standard library's hasher.
fn fnv1a(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Runs reads that lock rows. With `is_optional`, returns `None` if PostgreSQL refuses a lock.
async fn unless_outdated<T>(
    tx: &impl ConnectionTrait,
    is_optional: bool,
    read: impl Future<Output = Result<T, DbErr>>,
) -> Result<Option<T>, DbErr> {
    if !is_optional {
        return read.await.map(Some);
    }
    match savepoint::around(tx, read).await {
        Err(error) if refuses_lock(&error) => Ok(None),
        result => result.map(Some),
    }
}

#[derive(Clone, Copy)]
enum Lock {
    None,
    /// The statement that searches also locks.
    Matching,
    /// A second statement locks the rows that the first has found, and tests them again.
    Found,
}

async fn matches<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[&E::ActiveModel],
    lock: Lock,
) -> Result<Vec<Match<E::Model>>, DbErr> {
    let searched: Vec<_> = models
        .iter()
        .enumerate()
        .filter_map(|(position, model)| Some((position, target.condition(model)?)))
        .collect();
    let values = |&(position, _): &(usize, Expr)| {
        target.unique.iter().filter_map(|column| models[position].get(*column).into_value()).collect()
    };
    let mut found = Vec::new();
    for part in statement_parts(&searched, 3 * target.values_per_condition(), 3, values) {
        let part = &padded(tx, part.to_vec(), values);
        let mut filter =
            Condition::all().add_option(any_of(part.iter().map(|(_, condition)| condition.clone())));
        if let Lock::Found = lock {
            let rows = E::find().filter(filter).all(tx).await?;
            if rows.is_empty() {
                continue;
            }
            filter = by_primary_keys::<E>(tx, &rows);
        }
        let select = match lock {
            Lock::None => E::find().filter(filter),
            Lock::Matching | Lock::Found => lock_in_key_order::<E>(tx, filter),
        };
        found.extend(with_positions(tx, select, part).await?);
    }
    Ok(found)
}

/// Runs a query, and returns those of its rows that meet a model's condition.
async fn with_positions<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    select: Select<E>,
    searched: &[(usize, Expr)],
) -> Result<Vec<Match<E::Model>>, DbErr> {
    const COLUMNS: [&str; 2] = ["outbox_first", "outbox_last"];
    // The numbers are texts, because each database gives an integer another type. They begin at 0, so that the
    // statement can be reused.
    let add = |case: CaseStatement, (number, (_, condition)): (usize, &(usize, Expr))| {
        case.case(condition.clone(), Expr::Constant(number.to_string().into()))
    };
    let numbered = searched.iter().enumerate();
    let first = numbered.clone().fold(CaseStatement::new(), add);
    let last = numbered.rev().fold(CaseStatement::new(), add);
    let dialect = Dialect::of(tx.get_database_backend())?;
    let select = select.expr_as(first, COLUMNS[0]).expr_as(last, COLUMNS[1]).build(dialect.backend);
    let mut found = Vec::new();
    for row in despite_snapshot(dialect, select, |select| tx.query_all_raw(select)).await? {
        let position = |column| -> Result<_, DbErr> {
            let number: Option<String> = row.try_get("", column)?;
            Ok(number.and_then(|number| Some(searched.get(number.parse::<usize>().ok()?)?.0)))
        };
        if let (Some(first), Some(last)) = (position(COLUMNS[0])?, position(COLUMNS[1])?) {
            found.push(Match { row: E::Model::from_query_result(&row, "")?, first, last });
        }
    }
    Ok(found)
}
