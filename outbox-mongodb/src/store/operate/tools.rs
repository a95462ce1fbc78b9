//! Lets the console and the command line work with the store, and has the doctor's checks of MongoDB.

use super::submissions;
use crate::{
    db::{Db, Name, Result, Time, number},
    rows::{Reader, Stored, date},
    setup::{RESTORE_MAJORITY, counters_behind, has_aggregate_index, index, missing_majority},
    store::{MongoStore, control, purge, retry},
};
use async_trait::async_trait;
use futures_util::TryStreamExt;
use mongodb::{
    bson::{Document, doc},
    options::ReadConcern,
};
use outbox_core::{
    Archive, EventName, MessageId, OutboxStore, OutboxTools, RowId, Status, StoreErrorKind,
    doctor::{Diagnosis, DoctorOptions, Finding},
    operate::{
        BackfillBacklog, BackfillRun, EventSignals, HandlerState, OperateError, Purge, PurgeTarget, Signals,
    },
    spi::{
        command_line,
        delivery::Table,
        doctor::{self, CheckFailed, CheckResult, Context, UnhandledEvents},
        forget_handlers,
        store_rules::before,
    },
};
use std::{collections::BTreeSet, time::Duration};

/// The age at which `outbox doctor` reports an open transaction. By default, the server aborts a transaction after a
/// minute or a little more.
const LONG_TRANSACTION: Duration = Duration::from_secs(10);

#[async_trait]
impl OutboxTools for MongoStore {
    async fn purgeable(&self, purge: &Purge) -> Result<u64> {
        purge::purgeable(&self.db, purge).await
    }

    async fn forget_program(&self, program: &str) -> Result<bool, OperateError> {
        let is_known = forget_handlers(self, program).await?;
        control::remove(&self.db, control::PROGRAM, program).await?;
        Ok(is_known)
    }

    async fn unhandled_events(&self) -> Result<Vec<UnhandledEvents>> {
        let filter =
            doc! { "resolved_at": { "$gte": date(Time::UNIX_EPOCH) }, "status": Status::Dispatched.as_str() };
        let group = doc! {
            "_id": { "event_type": "$event_type", "event_version": "$event_version", "progress": "$progress" },
            "rows": { "$sum": 1 }, "since": { "$min": "$resolved_at" },
        };
        let query = self
            .db
            .query(Name::Rows(Table::Outbox), filter)
            .index(index::RESOLVED)
            .then(doc! { "$group": group });
        let groups =
            query.then(doc! { "$replaceWith": { "$mergeObjects": ["$$ROOT", "$_id"] } }).all().await?;
        let events = |group: Reader<'_>| {
            Some(UnhandledEvents {
                event: EventName::stored(group.text("event_type")?, group.number("event_version")?),
                progress: group.each("progress", |entry| Some((entry.text("handler")?, HandlerState::Done))),
                rows: group.number("rows")?,
                since: group.time("since")?,
            })
        };
        Ok(groups.iter().map(Reader::new).filter_map(events).collect())
    }

    fn archived_to(self, archive: Archive) -> Self {
        Self { archive: Some(archive), ..self }
    }

    async fn end_archive(&self) -> Result<()> {
        purge::end_archive(&self.db).await
    }

    fn command(&self, arguments: &str) -> String {
        command_line(None, self.db.prefix(), arguments)
    }

    async fn examine(&self, options: &DoctorOptions) -> Result<Diagnosis> {
        let cx = Context { store: self, options, at: self.db.clock().await? };
        let mut diagnosis = Diagnosis::new(cx.at);
        if let Some(problem) = missing_majority(&self.db).await? {
            let why = "saves fail and relays deliver nothing until a majority is back";
            let finding = Finding::error("no-majority", problem.to_owned(), why, RESTORE_MAJORITY.to_owned());
            diagnosis.add("replication", Ok(vec![finding]));
            diagnosis.add(
                "relays and events",
                Err(CheckFailed("without a majority, reads return outdated data".to_owned())),
            );
            return Ok(diagnosis);
        }
        match self.check().await {
            Err(error) if error.kind() == StoreErrorKind::Setup => {
                let (what, fix) = error
                    .to_string()
                    .split_once("; ")
                    .map(|(what, fix)| (what.to_owned(), fix.to_owned()))
                    .unzip();
                let fix = fix.unwrap_or_default().replace("outbox migrate up", &self.command("migrate up"));
                let finding =
                    Finding::error("mongodb-setup", what.unwrap_or_default(), "no relay can start", fix);
                diagnosis.add("the server and the collections", Ok(vec![finding]));
                return Ok(diagnosis);
            }
            checked => diagnosis.add("the server and the collections", Ok(checked.map(|()| Vec::new())?)),
        }
        let hidden = CheckFailed("a router doesn't report it; run `rs.status()` on each shard".to_owned());
        diagnosis.add("replication", if self.db.is_sharded().await? { Err(hidden) } else { Ok(Vec::new()) });
        diagnosis.add("id counters", counters(self).await);
        check_transactions(&cx, &mut diagnosis).await;
        diagnosis.suggest("optional indexes", offer_aggregate_index(&cx).await);
        diagnosis.add("purges", purges(&cx).await);
        doctor::check_delivery(&cx, &mut diagnosis).await;
        doctor::check_catch_ups(&cx, &mut diagnosis).await;
        doctor::check_received(&cx, &self.received(), &mut diagnosis).await;
        diagnosis.sort();
        Ok(diagnosis)
    }

    async fn signals_up_to(&self, limit: u32) -> Result<Signals> {
        self.read_signals(limit).await
    }

    async fn stored_ahead(&self) -> Result<Vec<RowId>> {
        let now = self.db.clock().await?;
        let mut rows = Vec::new();
        for table in Table::ALL {
            rows.extend(
                retry::stored_ahead(&self.db, table, now)
                    .await?
                    .iter()
                    .map(|stored| table.id(Stored::id(stored))),
            );
        }
        Ok(rows)
    }

    async fn start_backfill(&self, name: &str, _: &str) -> Result<BackfillRun, OperateError> {
        Err(OperateError::Backfill { name: name.to_owned(), nearest: None })
    }

    async fn cancel_backfill(&self, name: &str, _: &str) -> Result<BackfillRun, OperateError> {
        Err(OperateError::BackfillNotRunning { name: name.to_owned() })
    }

    async fn backfill_backlog(&self, _: MessageId) -> Result<BackfillBacklog> {
        Ok(BackfillBacklog::default())
    }

    async fn begin_submission(&self, id: MessageId, retention: Duration) -> Result<bool> {
        submissions::begin(&self.db, id, retention).await
    }

    async fn end_submission(&self, id: MessageId, result: Option<&str>) -> Result<()> {
        submissions::end(&self.db, id, result).await
    }

    async fn submission_result(&self, id: MessageId) -> Result<Option<String>> {
        submissions::result(&self.db, id).await
    }
}

async fn purges(cx: &Context<'_, MongoStore>) -> CheckResult {
    let until = before(cx.at, cx.options.retention.saturating_add(Duration::from_hours(24)));
    let old =
        purge::old(&cx.store.db, Name::Rows(Table::Outbox), PurgeTarget::Dispatched, Time::UNIX_EPOCH..until)
            .limit(EventSignals::MAX_COUNTED);
    let counted = old
        .then(doc! { "$group": { "_id": null, "rows": { "$sum": 1 }, "since": { "$min": "$finished_at" } } })
        .all()
        .await?;
    let finding = |counted: Reader<'_>| {
        let rows: u64 = counted.number("rows")?;
        Some(doctor::purge_behind(
            cx,
            rows,
            rows == u64::from(EventSignals::MAX_COUNTED),
            counted.time("since")?,
        ))
    };
    Ok(counted.iter().map(Reader::new).filter_map(finding).collect())
}

/// Offers the index of aggregates for a large outbox whose newest events have some.
async fn offer_aggregate_index(cx: &Context<'_, MongoStore>) -> CheckResult {
    let (db, events) = (&cx.store.db, Name::Rows(Table::Outbox));
    let collection = db.database().collection::<Document>(&db.name(events));
    let rows = db.send(|_| async move { collection.estimated_document_count().await }).await?;
    let newest = db.query(events, doc! {}).sort(doc! { "_id": -1 }).limit(1_000);
    let with_aggregate = newest.then(doc! { "$match": { "aggregate_id": { "$type": "string" } } });
    if rows < cx.options.large_table || has_aggregate_index(db).await? || !with_aggregate.exists().await? {
        return Ok(Vec::new());
    }
    let create = format!(
        "run `db.getCollection({:?}).createIndex({{ aggregate_id: 1, _id: 1 }}, {{ name: {:?} }})`",
        db.name(events),
        index::AGGREGATE
    );
    Ok(vec![doctor::no_aggregate_index(rows, create)])
}

async fn counters(store: &MongoStore) -> CheckResult {
    let why = "new events can be delivered before older ones of their key, and the backup can lack events and effects of handlers";
    let fix = format!(
        "restore a consistent backup if you have one; otherwise run `{}`",
        store.command("migrate up")
    );
    let counters = counters_behind(&store.db).await?;
    Ok(counters
        .iter()
        .map(|behind| Finding::error("sequence-behind", behind.to_string(), why, fix.clone()))
        .collect())
}

async fn check_transactions(cx: &Context<'_, MongoStore>, diagnosis: &mut Diagnosis) {
    let micros =
        i64::try_from(cx.options.long_transaction.min(LONG_TRANSACTION).as_micros()).unwrap_or(i64::MAX);
    let open = match open_transactions(&cx.store.db, micros, true).await {
        Err(error) if error.kind() == StoreErrorKind::Denied => {
            if matches!(cx.store.db.is_sharded().await, Ok(true)) {
                let why = "on a sharded cluster, this needs the role `clusterMonitor`";
                return diagnosis.add("long transactions", Err(CheckFailed(why.to_owned())));
            }
            let why = "this login lacks the privilege `inprog`; add the role `clusterMonitor`, or use the login of the service";
            diagnosis.add("long transactions of other logins", Err(CheckFailed(why.to_owned())));
            let own = open_transactions(&cx.store.db, micros, false).await;
            return diagnosis.add("long transactions of this login", long_transactions(own));
        }
        open => open,
    };
    diagnosis.add("long transactions", long_transactions(open));
}

fn long_transactions(open: Result<Vec<Document>>) -> CheckResult {
    // Each shard of a transaction reports it.
    let mut seen = BTreeSet::new();
    let finding = |operation: &Document| {
        let seconds =
            number(operation.get("transaction")?.as_document()?.get("timeOpenMicros")?)? / 1_000_000;
        let operation = Reader::new(operation);
        let session = operation.inner("lsid", |session| session.uuid("id")).filter(|id| seen.insert(*id))?;
        let client = operation.text("client").or_else(|| operation.text("client_s")).unwrap_or_default();
        Some(Finding::warning(
            "long-transaction",
            format!("the transaction of session {session} from {client} has been open for {seconds} seconds"),
            "rows and ordering keys that it has written wait until it ends; the server ends it after about a minute",
            format!(
                "if its process is gone, run `db.adminCommand({{ killSessions: [{{ id: UUID(\"{session}\") }}] }})` as its login"
            ),
        ))
    };
    Ok(open?.iter().filter_map(finding).collect())
}

async fn open_transactions(db: &Db, micros: i64, of_all_logins: bool) -> Result<Vec<Document>> {
    let admin = Db::new(&db.database().client().database("admin"), "").database().clone();
    let stages = [
        doc! { "$currentOp": { "allUsers": of_all_logins, "idleSessions": true } },
        doc! { "$match": { "transaction.timeOpenMicros": { "$gte": micros } } },
    ];
    // The stage accepts no other read concern.
    db.send(|_| async move {
        admin.aggregate(stages).read_concern(ReadConcern::local()).await?.try_collect().await
    })
    .await
}
