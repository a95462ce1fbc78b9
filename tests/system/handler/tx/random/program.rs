//! What a random handler does.

use outbox_tests::database::Backend;

#[derive(Clone, Debug)]
pub(super) struct Program {
    /// Whether it uses SeaORM's own type of transaction.
    pub(super) is_plain: bool,
    pub(super) steps: Vec<Step>,
    pub(super) end: End,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) ignores_error: bool,
    /// The number of polls after which its future is dropped.
    pub(super) polls: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Insert,
    Save,
    /// Changes nothing that the checker reads.
    Sql(&'static str),
    /// The same, but it can end the transaction.
    Ending(&'static str),
    /// Takes a lock that lasts as long as its session.
    LockSession,
    Savepoint,
    SerializableSavepoint,
    /// These end the innermost savepoint, if there is one.
    Release,
    RollBack,
    Forget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Ok,
    Error,
    Panic,
    Hang,
}

const FAILING: Action = Action::Sql("INSERT INTO no_such_table VALUES (1)");
/// The test keeps this row locked.
const WAIT: Action = Action::Sql("UPDATE counters SET n = 2 WHERE id = 0");
/// Two handlers with both can deadlock.
const UPDATES: [&str; 2] =
    ["UPDATE counters SET n = 2 WHERE id = 1", "UPDATE counters SET n = 2 WHERE id = 2"];

/// Steps that often follow each other in real code, and seldom by chance.
const HABITS: [&[Action]; 4] = [
    &[Action::Savepoint, Action::Insert, Action::RollBack],
    &[Action::Savepoint, FAILING, Action::RollBack],
    &[Action::Savepoint, Action::Save, Action::Release],
    &[FAILING, Action::Save],
];

fn settings(backend: Backend) -> &'static [&'static str] {
    match backend {
        Backend::Postgres => &[
            "SET LOCAL search_path = pg_catalog",
            "SET search_path = pg_catalog",
            "SELECT set_config('search_path', 'pg_catalog', false)",
            "SET LOCAL ROLE pg_monitor",
            "SET ROLE pg_monitor",
            "SET TRANSACTION READ ONLY",
            "SET default_transaction_read_only = on",
            "SET LOCAL statement_timeout = '1min'",
        ],
        Backend::MySql => &[
            "SET autocommit = 0",
            "SET SESSION TRANSACTION READ ONLY",
            "SET @tenant = 7",
            "SET sql_safe_updates = 1",
            "USE information_schema",
        ],
        Backend::Sqlite => &["PRAGMA query_only = ON", "PRAGMA defer_foreign_keys = ON"],
    }
}

fn ddl(backend: Backend) -> Action {
    match backend {
        Backend::Postgres => Action::Sql("TRUNCATE scratch"),
        Backend::MySql => Action::Ending("TRUNCATE scratch"),
        Backend::Sqlite => Action::Sql("DROP TABLE IF EXISTS scratch; CREATE TABLE scratch (n INT)"),
    }
}

impl Program {
    pub(super) fn of(seed: u32, backend: Backend) -> Self {
        let mut random = fastrand::Rng::with_seed(seed.into());
        let is_plain = random.u8(..3) == 0;
        let mut steps = Vec::new();
        if seed.is_multiple_of(5) {
            let habits = [(); 2].map(|()| random.choice(HABITS).unwrap());
            steps.extend(habits.concat().into_iter().map(|action| Step {
                action,
                ignores_error: true,
                polls: None,
            }));
        }
        for _ in 0..random.u8(1..9) {
            let action = action(&mut random, backend);
            let polls = (random.u8(..14) == 0).then(|| random.usize(1..5));
            steps.push(Step { action, ignores_error: random.u8(..3) > 0, polls });
        }
        let end = match random.u8(..25) {
            0 => End::Hang,
            1..=2 => End::Panic,
            3..=6 => End::Error,
            _ => End::Ok,
        };
        Self { is_plain, steps, end }
    }

    /// The program of all later calls.
    pub(super) fn well_behaved() -> Self {
        let steps =
            [Action::Insert, Action::Save].map(|action| Step { action, ignores_error: false, polls: None });
        Self { is_plain: false, steps: steps.into(), end: End::Ok }
    }

    /// Whether it breaks a rule of the manual for which the event may become an `uncertain` dead letter.
    pub(super) fn may_end_its_transaction(&self) -> bool {
        let has_savepoint = |step: &&Step| {
            matches!(
                step.action,
                Action::Save
                    | Action::Savepoint
                    | Action::SerializableSavepoint
                    | Action::Release
                    | Action::RollBack
            )
        };
        // SeaORM rolls back one level too many if it can't create a savepoint, and the relay has one to spare.
        let loses_levels = self.is_plain && self.steps.iter().filter(has_savepoint).count() > 1;
        loses_levels || self.steps.iter().any(|step| matches!(step.action, Action::Ending(_)))
    }
}

fn action(random: &mut fastrand::Rng, backend: Backend) -> Action {
    match random.u8(..100) {
        0..22 => Action::Insert,
        22..40 => Action::Save,
        40..48 => FAILING,
        48..58 => Action::Savepoint,
        58..61 => Action::SerializableSavepoint,
        61..66 => Action::Release,
        66..72 => Action::RollBack,
        72..74 => Action::Forget,
        74..78 => ddl(backend),
        78..85 => Action::Sql(random.choice(settings(backend)).unwrap()),
        85..90 => Action::Ending(
            random.choice(["COMMIT", "ROLLBACK", "COMMIT; BEGIN", "/* now */ commit"]).unwrap(),
        ),
        90..92 => Action::LockSession,
        92..94 => WAIT,
        _ => Action::Sql(random.choice(UPDATES).unwrap()),
    }
}
