//! One run of a backfill until its events are handled, with live changes alongside it.

use super::table::{self, AccountEvent, account};
use outbox_seaorm::{Batch, HandlerError, RouterBuilder, StartOptions, Tx, migrate};
use sea_orm::{ConnectionTrait, DatabaseConnection, Set};
use std::{
    future::ready,
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const HANDLER: &str = "bench.mirror";

/// The pause between the arrival of one live change and the save of the next.
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);

const RUN_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(Clone, Copy, Debug)]
pub(super) enum Handler {
    /// Takes up to 100 events, and this many milliseconds for each call.
    Batch(u64),
    /// Takes up to 100 events, and inserts a row for each with one statement in its `Tx`.
    BatchWithTx,
    Independent,
    Ordinary,
}

/// What stores the events of the existing rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scan {
    Backfill,
    TransactionForEachRow,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) scan: Scan,
    pub(super) handler: Handler,
    pub(super) rows: i32,
    pub(super) name_bytes: usize,
}

pub(super) struct Figures {
    pub(super) rows_per_second: f64,
    /// The times from the start of each live change to its handler, in ascending order.
    pub(super) waits: Vec<Duration>,
    pub(super) bytes_per_row: f64,
}

/// What the handler has received.
#[derive(Debug, Default)]
struct Received {
    rows: i32,
    /// Shows a missing or repeated row, without memory for each row.
    sum_of_ids: i64,
    /// The balance of the latest live change.
    balance: i32,
}

impl Received {
    fn add(&mut self, event: &AccountEvent) {
        match event {
            AccountEvent::Changed(changed) => self.balance = changed.balance,
            AccountEvent::Found(found) => {
                self.rows += 1;
                self.sum_of_ids += i64::from(found.id);
            }
        }
    }
}

type Progress = watch::Sender<Received>;

pub(super) async fn measure(url: &str, case: Case) -> Figures {
    let Case { scan, handler, rows, name_bytes } = case;
    let db = table::create(url, "outbox_bench", rows, name_bytes).await;
    table::execute(&db, "CREATE TABLE effects (number integer)").await;
    let progress = Progress::default();
    let options = StartOptions::new().router(|router| add_handler(router, handler, progress.clone()));
    migrate(&db).await.expect("the outbox's tables");

    let began = Instant::now();
    let relay = match scan {
        Scan::Backfill => table::start_with_run(&db, options, HANDLER).await,
        Scan::TransactionForEachRow => options.start(&db).await.expect("a relay"),
    };
    let run = async {
        if matches!(scan, Scan::TransactionForEachRow) {
            for id in 1..=rows {
                table::store_one_event(&db, id).await;
            }
        }
        until(&progress, |received| received.rows >= rows).await;
        began.elapsed()
    };
    let (took, mut waits) = tokio::join!(run, change_rows(&db, &progress, rows));
    relay.shutdown().await.expect("a shutdown");
    let sum_of_ids = (1..=i64::from(rows)).sum::<i64>();
    assert_eq!(progress.borrow().sum_of_ids, sum_of_ids, "each row must arrive once");

    waits.sort();
    let bytes_per_row = table::outbox_bytes(&db).await / f64::from(rows);
    db.close().await.expect("a closed pool");
    Figures { rows_per_second: f64::from(rows) / took.as_secs_f64(), waits, bytes_per_row }
}

fn add_handler(router: RouterBuilder, handler: Handler, progress: Progress) -> RouterBuilder {
    match handler {
        Handler::Batch(milliseconds) => router.on_batch(HANDLER, 100, move |batch: Batch<AccountEvent>| {
            send_batch(batch, Duration::from_millis(milliseconds), progress.clone())
        }),
        Handler::BatchWithTx => router.on_batch(HANDLER, 100, move |batch: Batch<AccountEvent>, tx: Tx| {
            insert_batch(batch, tx, progress.clone())
        }),
        Handler::Independent => add_handler(router, Handler::Ordinary, progress).independent(HANDLER),
        Handler::Ordinary => router.on_set(HANDLER, move |event: AccountEvent| {
            progress.send_modify(|received| received.add(&event));
            ready(Ok::<(), HandlerError>(()))
        }),
    }
}

/// Stands for a request to a search server.
async fn send_batch(
    batch: Batch<AccountEvent>,
    takes: Duration,
    progress: Progress,
) -> Result<(), HandlerError> {
    sleep(takes).await;
    progress.send_modify(|received| batch.events().for_each(|event| received.add(event)));
    Ok(())
}

async fn insert_batch(batch: Batch<AccountEvent>, tx: Tx, progress: Progress) -> Result<(), HandlerError> {
    let row = |event: &AccountEvent| match event {
        AccountEvent::Changed(changed) => format!("({})", changed.balance),
        AccountEvent::Found(found) => format!("({})", found.id),
    };
    let rows: Vec<_> = batch.events().map(row).collect();
    tx.begin().await?.execute_unprepared(&format!("INSERT INTO effects VALUES {}", rows.join(", "))).await?;
    progress.send_modify(|received| batch.events().for_each(|event| received.add(event)));
    Ok(())
}

/// Changes random rows, one at a time, until all rows are handled. Returns how long each change took to reach the handler.
async fn change_rows(db: &DatabaseConnection, progress: &Progress, rows: i32) -> Vec<Duration> {
    let (mut waits, mut balance) = (Vec::new(), 0);
    while progress.borrow().rows < rows {
        balance += 1;
        let (id, began) = (fastrand::i32(1..=rows), Instant::now());
        let row = account::ActiveModel { id: Set(id), balance: Set(balance), ..Default::default() };
        row.update(db).await.expect("a save");
        until(progress, |received| received.balance == balance).await;
        waits.push(began.elapsed());
        sleep(CHANGE_INTERVAL).await;
    }
    waits
}

async fn until(progress: &Progress, is_reached: impl FnMut(&Received) -> bool) {
    let mut receiver = progress.subscribe();
    drop(timeout(RUN_TIMEOUT, receiver.wait_for(is_reached)).await.expect("the events arrive"));
}
