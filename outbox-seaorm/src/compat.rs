//! Names of earlier releases, so that their programs still compile. All are deprecated and hidden.

#![allow(deprecated)]

use chrono::{DateTime, Utc};
use std::time::Duration;

#[doc(hidden)]
#[deprecated(note = "use `HandlerPool`")]
pub type Transactions = crate::HandlerPool;

#[doc(hidden)]
#[deprecated(note = "pass `older_than` to `Inbox::purge`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboxPurge {
    pub older_than: Duration,
    pub limit: u32,
    pub now: Option<DateTime<Utc>>,
}

pub(crate) mod doctor {
    #[doc(hidden)]
    #[deprecated(note = "use `SkippedCheck`")]
    pub type Unasked = crate::doctor::SkippedCheck;
}

pub(crate) mod hooks {
    use crate::TableNames;
    use outbox_core::{MessageId, OutboxEvent};
    use sea_orm::{ConnectionTrait, DbErr};

    #[doc(hidden)]
    #[deprecated(note = "use `raise_for`")]
    pub async fn raise_to<C: ConnectionTrait, E: OutboxEvent>(
        tables: TableNames,
        db: &C,
        entity: &str,
        id: impl ToString + Send,
        event: &E,
    ) -> Result<MessageId, DbErr> {
        crate::hooks::store(tables, db, entity, id, event).await
    }
}

#[cfg(feature = "postgres")]
pub(crate) mod notify {
    use crate::{StoreError, TableNames};
    use sea_orm::DatabaseConnection;
    use std::convert::Infallible;

    #[doc(hidden)]
    #[deprecated(note = "use `forward_wakeups_for`")]
    pub async fn tell(db: &DatabaseConnection, tables: TableNames) -> Result<Infallible, StoreError> {
        crate::notify::forward_wakeups_for(db.clone(), tables).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `receive_wakeups_for`")]
    pub async fn listen(db: &DatabaseConnection, tables: TableNames) -> Result<Infallible, StoreError> {
        crate::notify::receive_wakeups_for(db.clone(), tables).await
    }
}
