//! Keeps a relay from claiming ordered rows while their ids don't follow the order of commits.
//!
//! After a switch to a server that was filled by logical replication, the sequence of ids is behind. A relay needn't see an error
//! then, because its pool or a pooler replaces lost connections silently. So each ordered claim on PostgreSQL evaluates whether
//! the session of the last check still exists, and otherwise checks the sequence first.

use crate::{
    setup::{self, CheckingSession, SequenceReport},
    sql::{
        setup::SESSION_LASTS,
        template::{Param, Params},
    },
    store::SeaOrmStore,
};
use chrono::{DateTime, Utc};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DbErr};

/// The result of a store's last check of the sequences.
#[derive(Debug, Default)]
pub(super) struct IdState(Mutex<LastIdCheck>);

#[derive(Clone, Copy, Debug, Default)]
struct LastIdCheck {
    are_wrong: bool,
    session: Option<CheckingSession>,
    /// When a login that can't read the sequence has met another server, if no row has been stored since. Only that row will show
    /// whether the sequence is behind.
    in_doubt_since: Option<DateTime<Utc>>,
}

impl IdState {
    /// Whether a sequence is behind its table.
    pub(super) fn are_wrong(&self) -> bool {
        self.0.lock().are_wrong
    }

    /// Returns the SQL condition that no connection was lost since the last check. `None` if there is nothing to compare.
    pub(super) fn still_checked(&self) -> Option<Param> {
        let CheckingSession { pid, server_started_at, .. } = self.0.lock().session?;
        let params = Params::default().with("session", pid).with("server_started_at", server_started_at);
        Some(Param::All(vec![(SESSION_LASTS, params)]))
    }
}

pub(super) async fn check_ids(store: &SeaOrmStore) -> Result<SequenceReport, DbErr> {
    let target = store.check_target();
    let last = *store.ids.0.lock();
    let ids = setup::ids(&target).await?;
    let mut in_doubt_since = match (last.session, ids.read_by) {
        _ if !ids.is_inferred => None,
        (Some(old), Some(new)) if old.server_started_at != new.server_started_at => Some(new.read_at),
        _ => last.in_doubt_since,
    };
    if let Some(since) = in_doubt_since
        && setup::has_grown_since(&target, since).await?
    {
        in_doubt_since = None;
    }
    let are_wrong = !ids.behind.is_empty();
    *store.ids.0.lock() = LastIdCheck { are_wrong, session: ids.read_by, in_doubt_since };
    Ok(ids)
}

/// Whether ordered rows may be claimed, as far as the last check has shown. It repeats a check that has left a doubt.
pub(super) async fn may_claim(store: &SeaOrmStore) -> Result<bool, DbErr> {
    let last = *store.ids.0.lock();
    if last.in_doubt_since.is_some() && !last.are_wrong {
        return may_claim_after_check(store).await;
    }
    Ok(!last.are_wrong)
}

/// Checks the sequences, and returns whether ordered rows may be claimed. If not, the relay's next check repairs or reports them.
pub(super) async fn may_claim_after_check(store: &SeaOrmStore) -> Result<bool, DbErr> {
    Box::pin(check_ids(store)).await?;
    Ok(!store.ids.are_wrong())
}

/// Evaluates [`IdState::still_checked`] in a statement of its own, for a claim that can't include it.
pub(super) async fn is_still_checked(store: &SeaOrmStore) -> Result<bool, DbErr> {
    let Some(condition) = store.ids.still_checked() else { return Ok(true) };
    let statement =
        store.statement("SELECT 1 WHERE :condition", &Params::default().with("condition", condition));
    Ok(store.db.query_one_raw(statement).await?.is_some())
}
