//! Numbers the events of an aggregate without gaps.
//!
//! The counter changes in the transaction of the events. So a rollback frees the numbers again, and the
//! counter's row lock makes numbers follow the order of the commits.
//!
//! A column of the aggregate would begin again after a deletion, and each kind of save would have to write it.

use super::snapshot::despite_snapshot;
use crate::sql::{
    Dialect,
    names::TableNames,
    template::{Params, statement},
};
use outbox_core::Envelope;
use sea_orm::{ConnectionTrait, DbErr};
use std::{borrow::Cow, collections::BTreeMap};

const TAKE: &str = "INSERT INTO {numbers} (aggregate_key, last_number) VALUES (:key, :count)
    {on_conflict aggregate_key} last_number = {numbers}.last_number + {new last_number}";

const LAST: &str = "SELECT last_number FROM {numbers} WHERE aggregate_key = :key";

/// Assigns the next sequence numbers to the events of aggregates with the `numbered` setting. Without such events, it
/// runs no statement.
pub(super) async fn assign<'a>(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    envelopes: &'a [Envelope],
) -> Result<Cow<'a, [Envelope]>, DbErr> {
    // Sorted, so that two transactions can't deadlock.
    let mut counters = BTreeMap::<String, Vec<usize>>::new();
    for (index, key) in
        envelopes.iter().enumerate().filter_map(|(index, event)| Some((index, event.counter()?)))
    {
        counters.entry(key).or_default().push(index);
    }
    let mut envelopes = Cow::Borrowed(envelopes);
    let dialect = Dialect::of(tx.get_database_backend())?;
    for (key, indexes) in counters {
        let count = i64::try_from(indexes.len()).unwrap_or(i64::MAX);
        let params = Params::default().with("key", key).with("count", count);
        let [take, last] = [TAKE, LAST]
            .map(|sql| statement(dialect.backend, &tables.for_backend(dialect.backend), sql, &params));
        despite_snapshot(dialect, take, |take| tx.execute_raw(take)).await?;
        let last: i64 = tx.query_one_raw(last).await?.ok_or(DbErr::RecordNotInserted)?.try_get_by_index(0)?;
        for (index, number) in indexes.into_iter().zip(last - count + 1..) {
            envelopes.to_mut()[index].headers.insert(Envelope::NUMBER_HEADER.to_owned(), number.to_string());
        }
    }
    Ok(envelopes)
}
