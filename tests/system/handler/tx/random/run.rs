//! Runs a program, and notes which of its writes have to be stored if its call is committed.

use super::{
    Fine,
    program::{Action, End, Program, Step},
};
use outbox_core::HandlerError;
use outbox_seaorm::{OutboxTransaction, Tx};
use outbox_tests::{database::Backend, entities::Order, wait::polls};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, IsolationLevel, TransactionTrait};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

/// The code of an order, which says who has written it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Written {
    pub(super) owner: String,
    pub(super) call: u32,
    pub(super) step: usize,
}

impl Written {
    fn code(&self) -> String {
        format!("{} {} {}", self.owner, self.call, self.step)
    }

    pub(super) fn parse(code: &str) -> Self {
        let parts: Vec<_> = code.split(' ').collect();
        Self { owner: parts[0].to_owned(), call: parts[1].parse().unwrap(), step: parts[2].parse().unwrap() }
    }
}

/// The steps that have written something.
#[derive(Clone, Debug, Default)]
pub(super) struct Writes {
    /// They have returned `Ok`, and weren't rolled back.
    pub(super) certain: BTreeSet<usize>,
    /// They were dropped, or the end of their savepoint was.
    pub(super) possible: BTreeSet<usize>,
}

/// What the calls of a round have done.
pub(super) struct Calls {
    pub(super) backend: Backend,
    count: AtomicU32,
    pub(super) direct: AtomicU32,
    /// The seeds whose program has begun.
    begun: Mutex<BTreeSet<u32>>,
    /// The calls that have returned `Ok`, with their seeds.
    pub(super) succeeded: Mutex<BTreeMap<u32, (u32, Writes)>>,
}

impl Calls {
    pub(super) fn new(backend: Backend) -> Self {
        Self {
            backend,
            count: 0.into(),
            direct: 0.into(),
            begun: Mutex::default(),
            succeeded: Mutex::default(),
        }
    }

    pub(super) fn next(&self) -> u32 {
        self.count.fetch_add(1, SeqCst)
    }

    pub(super) async fn call(&self, seed: u32, tx: &Tx) -> Fine {
        let own = tx.begin().await?;
        let is_first = self.begun.lock().unwrap().insert(seed);
        let program = if is_first { Program::of(seed, self.backend) } else { Program::well_behaved() };
        let name = Written { owner: format!("seed{seed}"), call: self.next(), step: 0 };
        let writes = if program.is_plain {
            plain::run(tx.begin_plain().await?, own, &program, &name).await?
        } else {
            outbox::run(own, own, &program, &name).await?
        };
        match program.end {
            End::Ok => drop(self.succeeded.lock().unwrap().insert(name.call, (seed, writes))),
            End::Error => return Err(HandlerError::transient("on purpose")),
            // Without the message of the panic hook.
            End::Panic => std::panic::resume_unwind(Box::new("on purpose")),
            End::Hang => std::future::pending().await,
        }
        Ok(())
    }
}

pub(super) async fn behave(tx: &OutboxTransaction, name: Written) -> Result<Writes, DbErr> {
    outbox::run(tx, tx, &Program::well_behaved(), &name).await
}

/// Returns `None` if the step has dropped it.
async fn attempt<T>(step: &Step, work: impl Future<Output = Result<T, DbErr>>) -> Option<Result<T, DbErr>> {
    polls(step.polls.unwrap_or(usize::MAX), Box::pin(work)).await
}

fn lock_session(backend: sea_orm::DbBackend, call: u32) -> String {
    match backend {
        sea_orm::DbBackend::Postgres => format!("SELECT pg_advisory_lock({call})"),
        sea_orm::DbBackend::MySql => format!("SELECT GET_LOCK(CONCAT(DATABASE(), {call} % 4), 0)"),
        _ => "SELECT 1".to_owned(),
    }
}

/// The futures of a generic function wouldn't be `Send`.
macro_rules! runner {
    ($module:ident, $transaction:ty) => {
        mod $module {
            use super::*;

            /// The open savepoints with their writes, the innermost one last.
            struct Savepoints(Vec<($transaction, Writes)>);

            impl Drop for Savepoints {
                fn drop(&mut self) {
                    while self.0.pop().is_some() {}
                }
            }

            pub(super) async fn run(
                top: &$transaction,
                own: &OutboxTransaction,
                program: &Program,
                name: &Written,
            ) -> Result<Writes, DbErr> {
                let (mut open, mut writes) = (Savepoints(Vec::new()), Writes::default());
                for (number, step) in program.steps.iter().enumerate() {
                    let name = Written { step: number, ..name.clone() };
                    let result = match step.action {
                        Action::Release | Action::RollBack | Action::Forget => {
                            end(&mut open, &mut writes, step).await
                        }
                        Action::LockSession => {
                            let sql = lock_session(own.get_database_backend(), name.call);
                            attempt(step, own.execute_unprepared(&sql)).await.map(|result| result.map(drop))
                        }
                        _ => act(top, &mut open, &mut writes, step, &name).await,
                    };
                    if let (Some(Err(error)), false) = (result, step.ignores_error) {
                        return Err(error);
                    }
                }
                Ok(writes)
            }

            async fn act(
                top: &$transaction,
                open: &mut Savepoints,
                writes: &mut Writes,
                step: &Step,
                name: &Written,
            ) -> Option<Result<(), DbErr>> {
                let (tx, writes) = open.0.last_mut().map_or((top, writes), |(tx, writes)| (&*tx, writes));
                let result = match step.action {
                    Action::Insert => {
                        let sql = format!(
                            "INSERT INTO orders (code, status) VALUES ('{}', 'inserted')",
                            name.code()
                        );
                        attempt(step, async { tx.execute_unprepared(&sql).await.map(drop) }).await
                    }
                    Action::Save => {
                        attempt(step, async { Ok(Order::place(&name.code()).save(tx).await.map(drop)?) })
                            .await
                    }
                    Action::Sql(sql) | Action::Ending(sql) => {
                        return attempt(step, async { tx.execute_unprepared(sql).await.map(drop) }).await;
                    }
                    action => {
                        let level =
                            (action == Action::SerializableSavepoint).then_some(IsolationLevel::Serializable);
                        let begun = attempt(step, tx.begin_with_config(level, None)).await?;
                        return Some(begun.map(|savepoint| open.0.push((savepoint, Writes::default()))));
                    }
                };
                match result {
                    Some(Ok(())) => writes.certain.insert(name.step),
                    Some(Err(_)) => false,
                    None => writes.possible.insert(name.step),
                };
                result
            }

            async fn end(
                open: &mut Savepoints,
                writes: &mut Writes,
                step: &Step,
            ) -> Option<Result<(), DbErr>> {
                let (savepoint, inner) = open.0.pop()?;
                let outer = open.0.last_mut().map_or(writes, |(_, writes)| writes);
                match step.action {
                    Action::Release => {
                        let result = attempt(step, savepoint.commit()).await;
                        match result {
                            Some(Ok(())) => outer.certain.extend(inner.certain),
                            Some(Err(_)) => return result,
                            None => outer.possible.extend(inner.certain),
                        }
                        outer.possible.extend(inner.possible);
                        result
                    }
                    Action::RollBack => attempt(step, savepoint.rollback()).await,
                    _ => None,
                }
            }
        }
    };
}

runner!(outbox, OutboxTransaction);
runner!(plain, DatabaseTransaction);
