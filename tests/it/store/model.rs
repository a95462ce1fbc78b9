use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, ErrorClass, EventName, MessageId, OutboxOperator, OutboxRow, OutboxStore, RetryPolicy, RowId,
    Status,
    observe::ClaimedRow,
    operate::{OperateError, Purge, PurgeTarget},
    spi::{
        ClaimRequest, Claimed, Failure, HandlerReport, LeaseToken, Mark, Recovery, Renewal, Transition,
        decide,
    },
    testing::MemoryStore,
};
use outbox_tests::{
    conformance::{self, When, at},
    database::TestDatabase,
    for_each_database,
    subject::{Sql, Subject},
};
use proptest::{
    collection::vec,
    prelude::{Just, Strategy, any, prop_oneof},
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use sea_orm::ConnectionTrait;
use std::{fmt::Debug, time::Duration};
use tokio::{runtime::Handle, task::block_in_place};

for_each_database! {
    random_operations_give_the_same_results_in_memory_and_sql,
}

const LEASE: Duration = Duration::from_mins(1);
const POLICY: RetryPolicy =
    RetryPolicy { max_attempts: 3, base: Duration::from_secs(10), cap: Duration::from_secs(40), more: () };
static EVENTS: [EventName; 3] =
    [EventName::new("model.a", 1), EventName::new("model.a", 2), EventName::new("model.b", 1)];

const KEYS: [&str; 3] = ["x", "y", "z"];

/// A random operation. Numbers select an existing row or claim, modulo their count.
#[derive(Clone, Debug)]
enum Op {
    Append { event: usize },
    AppendToKey { event: usize, key: usize },
    Wait { seconds: i64 },
    Claim { limit: u32, routes: usize },
    ClaimOrdered { limit: u32, routes: usize, proceed: bool, recovery: Recovery },
    Recover { recovery: Recovery },
    Mark { claim: usize, reports: Vec<Option<ErrorClass>>, deletes: bool },
    GiveBack { claim: usize },
    Renew { claim: usize },
    Replay { row: usize },
    ProcessAgain { row: usize },
    Skip { row: usize },
    RetryNow { row: usize },
    Release { row: usize },
    Purge { target: PurgeTarget, seconds: u64 },
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let class = prop_oneof![
        4 => Just(None),
        2 => Just(Some(ErrorClass::Transient)),
        1 => Just(Some(ErrorClass::Terminal)),
        1 => Just(Some(ErrorClass::Unavailable)),
    ];
    let recovery = || {
        let beside = (0..4_u32, any::<bool>()).prop_map(|(slots, single)| Recovery::Beside { slots, single });
        prop_oneof![4 => beside, 1 => Just(Recovery::Alone)]
    };
    let op = prop_oneof![
        2 => (0..EVENTS.len()).prop_map(|event| Op::Append { event }),
        4 => (0..EVENTS.len(), 0..KEYS.len()).prop_map(|(event, key)| Op::AppendToKey { event, key }),
        3 => (0..90_i64).prop_map(|seconds| Op::Wait { seconds }),
        3 => (1..4_u32, 1..=EVENTS.len()).prop_map(|(limit, routes)| Op::Claim { limit, routes }),
        5 => (1..6_u32, 1..=EVENTS.len(), proptest::bool::weighted(0.1), recovery())
            .prop_map(|(limit, routes, proceed, recovery)| Op::ClaimOrdered { limit, routes, proceed, recovery }),
        2 => recovery().prop_map(|recovery| Op::Recover { recovery }),
        6 => (any::<usize>(), vec(class, 0..3), any::<bool>())
            .prop_map(|(claim, reports, deletes)| Op::Mark { claim, reports, deletes }),
        1 => any::<usize>().prop_map(|claim| Op::GiveBack { claim }),
        1 => any::<usize>().prop_map(|claim| Op::Renew { claim }),
        1 => any::<usize>().prop_map(|row| Op::Replay { row }),
        1 => any::<usize>().prop_map(|row| Op::ProcessAgain { row }),
        1 => any::<usize>().prop_map(|row| Op::Skip { row }),
        1 => any::<usize>().prop_map(|row| Op::RetryNow { row }),
        1 => any::<usize>().prop_map(|row| Op::Release { row }),
        1 => (0..3_usize, 0..200_u64).prop_map(|(kind, seconds)| {
            let kinds = [PurgeTarget::Dispatched, PurgeTarget::Resolved, PurgeTarget::History];
            Op::Purge { target: kinds[kind], seconds }
        }),
    ];
    vec(op, 1..60)
}

/// One row in both stores.
#[derive(Clone, Copy, Debug)]
struct Twin {
    ids: [RowId; 2],
}

/// A claim of one row, which may have ended since.
#[derive(Clone, Debug)]
struct Held {
    twin: usize,
    token: LeaseToken,
    row: ClaimedRow,
}

/// Both stores with their rows and claims.
struct Model<'a> {
    memory: MemoryStore,
    sql: &'a Sql,
    twins: Vec<Twin>,
    held: Vec<Held>,
    second: i64,
}

/// The fields of a claimed row that both stores must agree on.
#[derive(Debug, PartialEq)]
struct Seen {
    twin: usize,
    attempts: u32,
    claims: i64,
    progress: outbox_core::operate::Progress,
    replay: u32,
}

/// The fields of a row that both stores must agree on.
#[derive(Debug, PartialEq)]
struct Shape {
    twin: usize,
    status: Status,
    attempts: u32,
    claims: i64,
    lease: Option<outbox_core::operate::Lease>,
    finished_at: Option<DateTime<Utc>>,
    due: Option<DateTime<Utc>>,
    progress: outbox_core::operate::Progress,
    last_error: Option<(ErrorClass, String)>,
    operated: Option<outbox_core::operate::OperatorAction>,
    resolved_at: Option<DateTime<Utc>>,
    replay: u32,
}

impl Model<'_> {
    fn now(&self) -> Option<DateTime<Utc>> {
        at(self.second)
    }

    fn twin_of(&self, store: usize, id: RowId) -> usize {
        self.twins.iter().position(|twin| twin.ids[store] == id).expect("a known row")
    }

    fn seen(&self, store: usize, row: &ClaimedRow) -> Seen {
        Seen {
            twin: self.twin_of(store, row.id),
            attempts: row.attempts,
            claims: row.claims,
            progress: row.progress.clone(),
            replay: row.replay,
        }
    }

    /// Both stores must have claimed the same rows in the same order.
    fn hold(&mut self, token: LeaseToken, rows: [&[ClaimedRow]; 2]) {
        let [memory, sql] =
            [0, 1].map(|store| rows[store].iter().map(|row| self.seen(store, row)).collect::<Vec<_>>());
        assert_eq!(memory, sql);
        let held = rows[0].iter().map(|row| Held { twin: self.twin_of(0, row.id), token, row: row.clone() });
        let held: Vec<_> = held.collect();
        self.held.extend(held);
    }

    async fn step(&mut self, op: Op) {
        let now = self.now();
        let may_have_rows = self.sql.store().may_have_due_rows(&EVENTS).when(now).await.unwrap();
        assert_eq!(self.memory.may_have_due_rows(&EVENTS).when(now).await.unwrap(), may_have_rows);
        let held = self.held.len();
        match op {
            Op::Wait { seconds } => self.second += seconds,
            Op::Append { event } => self.store(&envelope(event)).await,
            Op::Claim { limit, routes } => {
                let request = request(&EVENTS[..routes], limit);
                let memory = self.memory.claim(&request).when(now).await.unwrap();
                let sql = self.sql.store().claim(&request).when(now).await.unwrap();
                self.hold(request.token, [&memory.rows, &sql.rows]);
            }
            Op::AppendToKey { event, key } => {
                let envelope = envelope(event).with_ordering_key(KEYS[key]);
                self.store(&envelope).await;
            }
            Op::ClaimOrdered { limit, routes, proceed, recovery } => {
                let proceed: &[&str] = if proceed { &["model.a"] } else { &[] };
                let request = ClaimRequest { proceed, ..request(&EVENTS[..routes], limit) };
                self.claim_ordered(request, recovery).when(now).await;
            }
            Op::Recover { recovery } => {
                let request = request(&EVENTS, 3);
                let memory = self.memory.recover(&request, recovery).when(now).await.unwrap();
                let sql = self.sql.store().recover(&request, recovery).when(now).await.unwrap();
                self.same(request.token, &memory, &sql);
            }
            Op::Mark { claim, reports, deletes } => self.mark(claim, &reports, deletes).await,
            Op::GiveBack { claim } => self.write(claim, Transition::Release).await,
            Op::Renew { claim } => self.renew(claim).await,
            Op::Purge { target, seconds } => {
                let purge = Purge { target, older_than: Duration::from_secs(seconds), limit: 100 };
                let [memory, sql] = [
                    self.memory.purge(&purge).when(now).await,
                    self.sql.store().purge(&purge).when(now).await,
                ];
                assert_eq!(memory.unwrap(), sql.unwrap());
            }
            verb => self.operate(verb).await,
        }
        assert!(may_have_rows || self.held.len() <= held, "the check has missed a row");
    }

    async fn store(&mut self, envelope: &Envelope) {
        let memory = self.memory.append_envelopes(std::slice::from_ref(envelope)).unwrap()[0];
        let sql = self.sql.append(std::slice::from_ref(envelope)).await[0];
        self.twins.push(Twin { ids: [memory, sql] });
    }

    async fn claim_ordered(&mut self, request: ClaimRequest<'_>, recovery: Recovery) {
        let before = self.memory.rows();
        let memory = self.memory.claim_ordered(&request, recovery).await.unwrap();
        let sql = self.sql.store().claim_ordered(&request, recovery).await.unwrap();
        for row in &memory.rows {
            assert_eq!(overtaken(&before, &memory.rows, row, request.proceed), [], "{row:?}");
        }
        self.same(request.token, &memory, &sql);
    }

    /// Both stores must have claimed the same rows.
    fn same(&mut self, token: LeaseToken, memory: &Claimed, sql: &Claimed) {
        assert_eq!(memory.needs_idle_relay, sql.needs_idle_relay);
        self.hold(token, [&memory.rows, &sql.rows]);
    }

    async fn mark(&mut self, claim: usize, reports: &[Option<ErrorClass>], deletes: bool) {
        let Some(held) = pick(&self.held, claim) else { return };
        let owed = |handler: &String| !held.row.progress.contains_key(handler);
        let handlers = (0..reports.len()).map(|n| format!("model.h{n}"));
        let report = |(handler, class): (String, &Option<ErrorClass>)| HandlerReport {
            handler: Some(handler),
            result: class.map_or(Ok(()), |class| Err(Failure::new(class, "no"))),
        };
        let reports: Vec<_> =
            handlers.zip(reports).filter(|(handler, _)| owed(handler)).map(report).collect();
        let transition = match decide(&held.row, &reports, &POLICY, 0.5) {
            Transition::Dispatched if deletes => Transition::Deleted,
            transition => transition,
        };
        self.write(claim, transition).await;
    }

    /// Marks claims, some of them repeatedly or after their lease was lost.
    async fn write(&mut self, claim: usize, transition: Transition) {
        let Some(held) = pick(&self.held, claim).cloned() else { return };
        let mark = |store: usize| Mark {
            id: self.twins[held.twin].ids[store],
            token: held.token,
            transition: transition.clone(),
            is_replay: held.row.replay > 0,
        };
        let memory = self.memory.mark(&[mark(0)]).when(self.now()).await.unwrap();
        let sql = self.sql.store().mark(&[mark(1)]).when(self.now()).await.unwrap();
        assert_eq!(memory, sql, "{transition:?}");
    }

    async fn renew(&mut self, claim: usize) {
        let Some(held) = pick(&self.held, claim) else { return };
        let rows = |store: usize| [(self.twins[held.twin].ids[store], held.token)];
        let (memory, sql) = (rows(0), rows(1));
        let now = self.now();
        let memory = self.memory.renew(&Renewal { rows: &memory, lease: LEASE }).when(now).await.unwrap();
        let sql = self.sql.store().renew(&Renewal { rows: &sql, lease: LEASE }).when(now).await.unwrap();
        assert_eq!((memory.lost.len(), memory.skipped.len()), (sql.lost.len(), sql.skipped.len()));
    }

    async fn operate(&mut self, verb: Op) {
        let (Op::Replay { row }
        | Op::ProcessAgain { row }
        | Op::Skip { row }
        | Op::RetryNow { row }
        | Op::Release { row }) = verb
        else {
            return;
        };
        let Some(twin) = pick(&self.twins, row).copied() else { return };
        let (memory, sql, now) = (&self.memory, self.sql.store(), self.now());
        match verb {
            Op::Replay { .. } => {
                let [first, second] = twin.ids;
                let results =
                    [memory.replay(first, "ann", None).await, sql.replay(second, "ann", None).await];
                self.twins.extend(both(results).map(|ids| Twin { ids }));
            }
            Op::ProcessAgain { .. } => {
                let [first, second] = twin.ids;
                let results = [
                    memory.process_again(first, "ann", None).await,
                    sql.process_again(second, "ann", None).await,
                ];
                self.twins.extend(both(results).map(|ids| Twin { ids }));
            }
            Op::Skip { .. } => {
                let _ = both([
                    memory.skip(twin.ids[0], "ann", Some("why")).when(now).await,
                    sql.skip(twin.ids[1], "ann", Some("why")).when(now).await,
                ]);
            }
            Op::RetryNow { .. } => {
                let results = [
                    memory.retry_now(twin.ids[0]).when(now).await,
                    sql.retry_now(twin.ids[1]).when(now).await,
                ];
                let _ = both(results);
            }
            _ => {
                let _ = both([
                    memory.release(twin.ids[0]).when(now).await,
                    sql.release(twin.ids[1]).when(now).await,
                ]);
            }
        }
    }

    fn shape(&self, store: usize, row: OutboxRow) -> Shape {
        Shape {
            twin: self.twin_of(store, row.id),
            status: row.status,
            attempts: row.attempts,
            claims: row.claims,
            lease: row.lease,
            finished_at: row.finished_at,
            // A row that was never delayed is due since it was stored, and the clocks differ.
            due: Some(row.available_at).filter(|due| *due >= at(0).unwrap()),
            progress: row.progress,
            last_error: row.last_error,
            operated: row.operated,
            // `process_again` uses the stores' own clocks, which differ.
            resolved_at: row.resolved_at.max(at(0).filter(|_| row.resolved_at.is_some())),
            replay: row.replay,
        }
    }

    async fn compare(&self) {
        let rows = [(0, self.memory.rows()), (1, self.sql.rows().await)];
        let [memory, sql] =
            rows.map(|(store, rows)| rows.into_iter().map(|row| self.shape(store, row)).collect::<Vec<_>>());
        assert_eq!(memory, sql);
        let [memory, sql] =
            [(0, self.memory.history()), (1, self.sql.history().await)].map(|(store, history)| {
                let entry = |entry: &outbox_core::testing::HistoryEntry| {
                    (self.twin_of(store, entry.id), entry.attempt, entry.relay.clone(), entry.failed.clone())
                };
                history.iter().map(entry).collect::<Vec<_>>()
            });
        assert_eq!(memory, sql);
    }
}

/// Rows of the same key that a claimed row would overtake: stored before it, and neither dispatched, resolved, nor
/// claimed with it. Rows behind a dead letter wait for it, but its replay waits only for those of earlier rows.
fn overtaken(before: &[OutboxRow], with_it: &[ClaimedRow], row: &ClaimedRow, proceed: &[&str]) -> Vec<RowId> {
    if row.replay > 0 {
        let origin =
            |message| before.iter().find(|first| first.envelope.message_id == message).map(|first| first.id);
        let is_earlier = |other: &&OutboxRow| {
            other.replay > 0
                && other.finished_at.is_none()
                && other.envelope.ordering_key == row.envelope.ordering_key
                && origin(other.envelope.message_id) < origin(row.envelope.message_id)
                && !with_it.iter().any(|taken| taken.id == other.id && taken.id < row.id)
        };
        return before.iter().filter(is_earlier).map(|other| other.id).collect();
    }
    let holds_up = |other: &&OutboxRow| match other.status {
        Status::Dispatched => false,
        Status::Dead => other.resolved_at.is_none() && !proceed.contains(&&*other.envelope.event_type),
        _ => other.replay == 0 && !with_it.iter().any(|row| row.id == other.id),
    };
    let of_key = before.iter().filter(|other| other.envelope.ordering_key == row.envelope.ordering_key);
    of_key.filter(|other| other.id < row.id).filter(holds_up).map(|other| other.id).collect()
}

fn envelope(event: usize) -> Envelope {
    let EventName { name, version } = EVENTS[event].clone();
    Envelope::stored(MessageId::new(), name.into_owned(), version, "{}".into())
}

fn request(routes: &[EventName], limit: u32) -> ClaimRequest<'_> {
    ClaimRequest {
        claimed_by: "relay",
        report_on: None,
        token: LeaseToken::new(),
        lease: LEASE,
        routes,
        ..conformance::request(limit)
    }
}

fn pick<T>(items: &[T], n: usize) -> Option<&T> {
    items.get(n.checked_rem(items.len())?)
}

/// Checks that an operator action succeeded in both stores, or failed for the same reason.
fn both<T: Debug>([memory, sql]: [Result<T, OperateError>; 2]) -> Option<[T; 2]> {
    match (memory, sql) {
        (Ok(memory), Ok(sql)) => Some([memory, sql]),
        (Err(OperateError::State { problem: memory, .. }), Err(OperateError::State { problem: sql, .. }))
            if memory == sql =>
        {
            None
        }
        (Err(OperateError::NotFound(_)), Err(OperateError::NotFound(_))) => None,
        (memory, sql) => panic!("in memory {memory:?}, in the database {sql:?}"),
    }
}

async fn random_operations_give_the_same_results_in_memory_and_sql(database: &TestDatabase) {
    let sql = Sql::new(database);
    sql.store().check().await.unwrap();
    // Every run has the same cases. PROPTEST_CASES sets their number.
    let cases = std::env::var("PROPTEST_CASES").map_or(15, |cases| cases.parse().unwrap());
    let config = Config { cases, max_shrink_iters: 200, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let run = |ops: Vec<Op>| {
        block_in_place(|| {
            Handle::current().block_on(async {
                for table in ["outbox", "outbox_attempts"] {
                    database.db.execute_unprepared(&format!("DELETE FROM {table}")).await.unwrap();
                }
                let memory = MemoryStore::default();
                let mut model = Model { memory, sql: &sql, twins: vec![], held: vec![], second: 0 };
                for op in ops {
                    model.step(op).await;
                }
                model.compare().await;
            });
        });
        Ok(())
    };
    if let Err(error) = runner.run(&ops(), run) {
        panic!("{error}");
    }
}
