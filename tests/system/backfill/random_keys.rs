use super::walks::{declare, walk};
use fastrand::Rng;
use outbox_seaorm::{Backfill, backfill::BackfillState};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_database,
    seeds::chosen_by,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DeriveActiveEnum, EnumIter, Statement};
use std::sync::{Arc, Mutex};

for_each_database!(each_row_is_seen_once_whatever_its_key);

/// Enough for two ends of pages.
const ROWS: usize = 1_150;

#[derive(Clone, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum)]
#[sea_orm(rs_type = "String", db_type = "Enum", enum_name = "size")]
pub(crate) enum Size {
    #[sea_orm(string_value = "small")]
    Small,
    #[sea_orm(string_value = "medium")]
    Medium,
    #[sea_orm(string_value = "large")]
    Large,
}

/// The `serial` of each row that a backfill has seen.
type Seen = Arc<Mutex<Vec<i32>>>;

/// An entity's table, whether its key includes the column `n`, and a function that declares its backfill.
type Reader = (&'static str, bool, fn(Seen) -> Backfill);

macro_rules! readers {
    ($($reader:ident: $module:ident, $table:literal, $has_n:literal, [$($key:tt)+];)+) => {$(
        super::walks::entity!($module, $table, [$($key)+], serial: i32);
        const $reader: Reader = ($table, $has_n, |seen| {
            declare(move |row: &$module::Model, _| seen.lock().unwrap().push(row.serial))
        });
    )+};
}

readers! {
    WORD: word, "random_words", false, [k: String];
    TEXT: text, "random_texts", true, [k: String, n: i32];
    SIGNED: signed, "random_signed", true, [k: i64, n: i32];
    UNSIGNED: unsigned, "random_unsigned", true, [k: u64, n: i32];
    ID: id, "random_ids", false, [k: Uuid];
    BYTES: bytes, "random_bytes", true, [k: Vec<u8>, n: i32];
    DAY: day, "random_days", true, [k: Date, n: i32];
    TIME: time_of_day, "random_times", true, [k: TimeDateTime, n: i32];
    INSTANT: instant, "random_instants", true, [k: DateTimeUtc, n: i32];
    SIZE: size, "random_sizes", true, [k: super::Size, n: i32];
}

/// The key column `k` of a table.
struct Case {
    reader: Reader,
    column: String,
    /// Returns a random value, as SQL.
    value: fn(&mut Rng) -> String,
    /// Values that the entity can't decode.
    bad: &'static [&'static str],
    /// What follows `CREATE TABLE name (…)`.
    rest: &'static str,
}

fn case(reader: Reader, column: &str, value: fn(&mut Rng) -> String, bad: &'static [&'static str]) -> Case {
    Case { reader, column: column.to_owned(), value, bad, rest: "" }
}

fn pick(rng: &mut Rng, choices: &[&str]) -> String {
    choices[rng.usize(..choices.len())].to_owned()
}

fn letters(rng: &mut Rng) -> String {
    let letters: Vec<_> = "a|A|b|Z|z|ä|Ä|ß|ss|é|e\u{301}|ı|😀|''| |\t|0|9|_|%|-|ch".split('|').collect();
    format!("'{}'", (0..rng.usize(..6)).map(|_| pick(rng, &letters)).collect::<String>())
}

/// MySQL's sort compares only the beginning of a text by default.
fn long_text(rng: &mut Rng) -> String {
    format!("CONCAT(REPEAT('a', 600), {})", letters(rng))
}

fn number(rng: &mut Rng) -> String {
    // Neighbours among large numbers are equal as floating-point numbers.
    ([i64::MIN + 1, -300, i64::MAX - 600][rng.usize(..3)] + rng.i64(0..=600)).to_string()
}

fn large_number(rng: &mut Rng) -> String {
    ([0, u64::MAX / 2 - 300, u64::MAX - 600][rng.usize(..3)] + rng.u64(..=600)).to_string()
}

fn uuid_text(rng: &mut Rng) -> String {
    format!("'{}'", uuid::Builder::from_random_bytes(rng.u128(..).to_le_bytes()).into_uuid())
}

fn uuid_bytes(rng: &mut Rng) -> String {
    format!("x'{:032x}'", rng.u128(..))
}

fn hex(rng: &mut Rng) -> String {
    (0..rng.usize(..6)).map(|_| pick(rng, &["00", "20", "41", "61", "7f", "80", "ff"])).collect()
}

fn date(rng: &mut Rng) -> String {
    format!("'{}-{:02}-{:02}'", pick(rng, &["0001", "1969", "2026", "9999"]), rng.u8(1..=12), rng.u8(1..=28))
}

fn timestamp(rng: &mut Rng) -> String {
    let day = pick(rng, &["1971-01-01", "2026-10-25", "2037-12-31"]);
    format!("'{day} 0{}:30:00.{:06}'", rng.u8(..4), rng.u32(..200))
}

fn label(rng: &mut Rng) -> String {
    pick(rng, &["'small'", "'medium'", "'large'"])
}

fn texts(columns: &[&str]) -> Vec<Case> {
    columns.iter().flat_map(|column| [WORD, TEXT].map(|reader| case(reader, column, letters, &[]))).collect()
}

fn on_postgres() -> Vec<Case> {
    let by_time = " PARTITION BY RANGE (k);
        CREATE TABLE early PARTITION OF {table} FOR VALUES FROM (MINVALUE) TO ('2026-10-25');
        CREATE TABLE late PARTITION OF {table} DEFAULT";
    let by_size = " PARTITION BY LIST (k); CREATE TABLE early PARTITION OF {table} FOR VALUES IN ('medium');
        CREATE TABLE late PARTITION OF {table} DEFAULT";
    let infinite = &["'infinity'", "'-infinity'"];
    let mut cases =
        texts(&["text", "char(12)", "citext", "varchar(20) COLLATE \"C\"", "code COLLATE \"POSIX\""]);
    cases.extend([
        case(SIGNED, "bigint", number, &[]),
        case(ID, "uuid", uuid_text, &[]),
        case(BYTES, "bytea", |rng| format!("'\\x{}'", hex(rng)), &[]),
        case(TIME, "timestamp", timestamp, &[]),
        Case { rest: by_time, ..case(DAY, "date", date, infinite) },
        Case { rest: by_time, ..case(INSTANT, "timestamptz", timestamp, infinite) },
        Case { rest: by_size, ..case(SIZE, "size", label, &["'unknown'"]) },
    ]);
    cases
}

fn on_mysql(is_mariadb: bool) -> Vec<Case> {
    let by_time = " PARTITION BY RANGE COLUMNS (k)
        (PARTITION early VALUES LESS THAN ('2026-10-25'), PARTITION late VALUES LESS THAN (MAXVALUE))";
    let sizes = "enum('small', 'it''s, 1', 'medium', 'unknown', 'large')";
    let zero = &["'0000-00-00'", "'2026-00-00'"];
    let mut cases = texts(&[
        "varchar(20) COLLATE utf8mb4_bin",
        "char(20) COLLATE utf8mb4_unicode_ci",
        "varchar(20) COLLATE latin1_german2_ci",
        "varchar(20) COLLATE utf16_general_ci",
        "varbinary(30)",
        if is_mariadb {
            "varchar(20) COLLATE utf8mb4_nopad_bin"
        } else {
            "varchar(20) COLLATE utf8mb4_0900_as_cs"
        },
    ]);
    cases.extend([
        case(WORD, "varchar(20) COLLATE utf8mb4_general_ci", letters, &["x'EDA080'"]),
        case(WORD, "varchar(20) CHARACTER SET ascii", |rng| format!("x'61{}'", hex(rng)), &[]),
        case(WORD, "text COLLATE utf8mb4_general_ci", long_text, &[]),
        case(TEXT, sizes, label, &[]),
        case(TEXT, "enum('3', '1', '2')", |rng| pick(rng, &["'1'", "'2'", "'3'", "'invalid'"]), &[]),
        case(TEXT, "set('z', 'a')", |rng| pick(rng, &["''", "'a'", "'z'", "'z,a'"]), &[]),
        case(SIZE, sizes, label, &["'unknown'"]),
        case(SIGNED, "bigint", number, &[]),
        case(UNSIGNED, "bigint unsigned", large_number, &[]),
        case(UNSIGNED, "year", |rng| pick(rng, &["0", "1901", "1999", "2000", "2155"]), &[]),
        case(ID, "binary(16)", uuid_bytes, &[]),
        case(ID, "char(36)", uuid_text, &["'no uuid'"]),
        case(BYTES, "varbinary(20)", |rng| format!("x'{}'", hex(rng)), &[]),
        case(INSTANT, "timestamp(6)", timestamp, &["'0000-00-00'"]),
        Case { rest: by_time, ..case(DAY, "date", date, zero) },
        Case { rest: by_time, ..case(TIME, "datetime(6)", timestamp, zero) },
    ]);
    cases.extend(is_mariadb.then(|| case(ID, "uuid", uuid_text, &[])));
    cases
}

fn on_sqlite() -> Vec<Case> {
    let mut cases = texts(&["text COLLATE NOCASE", "text COLLATE RTRIM"]);
    cases.extend([
        case(WORD, "text", letters, &["NULL", "x'00'", "CAST(x'61ff' AS text)", "CAST(x'ff' AS text)"]),
        case(SIGNED, "bigint", number, &["NULL", "2.5", "1e300", "'text'"]),
        case(ID, "blob", uuid_bytes, &["'8f6f3c5e-3c0a-4f0b-9d55-0d6c1b0a7e11'"]),
        // The entity reads both texts and blobs, and SQLite sorts all texts first.
        case(BYTES, "blob", |rng| if rng.bool() { letters(rng) } else { format!("x'{}'", hex(rng)) }, &[]),
        case(SIZE, "text", label, &["'unknown'"]),
    ]);
    cases
}

async fn column<T: sea_orm::TryGetable>(db: &DatabaseConnection, sql: &str) -> Vec<T> {
    let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap();
    rows.iter().map(|row| row.try_get_by_index(0).unwrap()).collect()
}

async fn cases(database: &TestDatabase) -> Vec<Case> {
    let db = &database.db;
    match database.backend {
        Backend::Sqlite => on_sqlite(),
        Backend::MySql => on_mysql(column::<String>(db, "SELECT VERSION()").await[0].contains("MariaDB")),
        Backend::Postgres => {
            let types =
                "CREATE EXTENSION IF NOT EXISTS citext; CREATE DOMAIN code AS varchar(20) COLLATE \"C\";
                CREATE TYPE size AS ENUM ('small', 'medium', 'unknown', 'large')";
            db.execute_unprepared(types).await.unwrap();
            let mut cases = on_postgres();
            // A server can be built without ICU.
            if database.count("pg_collation WHERE collname = 'cs-x-icu'").await > 0 {
                let caseless = "CREATE COLLATION caseless (provider = icu, locale = '@colStrength=primary', deterministic = false)";
                db.execute_unprepared(caseless).await.unwrap();
                cases.extend(texts(&["text COLLATE \"cs-x-icu\"", "text COLLATE caseless"]));
            }
            cases
        }
    }
}

/// Creates and fills the table of a case. Rows that can't be decoded have a negative `serial`.
async fn fill(database: &TestDatabase, case: &Case, rng: &mut Rng) {
    let Case { reader: (table, has_n, _), column, value, bad, rest } = case;
    let key = match has_n {
        true => pick(rng, &["k, n", "k, n", "n, k"]),
        false if database.backend == Backend::MySql && column.starts_with("text") => "k(700)".to_owned(),
        false => "k".to_owned(),
    };
    // Most rows share the value of `n` with others, unless `k` has only a few values.
    let variety = (0..50).map(|_| value(rng)).collect::<std::collections::BTreeSet<_>>().len();
    let numbers = if variety > 10 { 3 } else { 5_000 };
    let mut rows: Vec<_> =
        (0..ROWS).map(|serial| format!("({}, {}, {serial})", value(rng), rng.i32(0..numbers))).collect();
    rows.extend(bad.iter().map(|value| format!("({value}, 1, -1)")));
    let (insert, ending) = match database.backend {
        Backend::Postgres => ("INSERT", "ON CONFLICT DO NOTHING"),
        Backend::MySql => ("INSERT IGNORE", ""),
        Backend::Sqlite => ("INSERT OR IGNORE", ""),
    };
    let sql = format!(
        "CREATE TABLE {table} (k {column}, n integer, serial integer, PRIMARY KEY ({key})){};
         {insert} INTO {table} VALUES {} {ending}",
        rest.replace("{table}", table),
        rows.join(", ")
    );
    database.db.execute_unprepared(&sql).await.unwrap();
}

/// Walks the table of a case, and describes what was wrong.
async fn check(database: &TestDatabase, case: &Case) -> Option<String> {
    let (table, _, backfill) = case.reader;
    // The connections of the last case have prepared its statements.
    let db = connect(&database.url, 2).await;
    let seen = Seen::default();
    let backfill = backfill(seen.clone());
    if let Err(error) = backfill.latest_run(&db).await {
        return Some(error.to_string());
    }
    let (run, warnings) = walk(&db, &backfill).await;
    let mut seen = std::mem::take(&mut *seen.lock().unwrap());
    seen.sort_unstable();
    let good: Vec<i32> =
        column(&db, &format!("SELECT serial FROM {table} WHERE serial >= 0 ORDER BY 1")).await;
    let bad = database.count(&format!("{table} WHERE serial < 0")).await.unsigned_abs();
    db.close().await.unwrap();
    assert!(good.len() > 100, "{} has only {} rows", case.column, good.len());
    (run.state != BackfillState::Finished || seen != good || run.left_out != bad).then(|| {
        let (state, left_out, seen, good) = (run.state, run.left_out, seen.len(), good.len());
        format!("{state} after {seen} of {good} rows, and {left_out} of {bad} left out; {warnings}")
    })
}

async fn each_row_is_seen_once_whatever_its_key(database: &TestDatabase) {
    let mut failures = Vec::new();
    for case in cases(database).await {
        for seed in chosen_by("OUTBOX_TEST_BACKFILL_SEEDS", 0..1) {
            let table = case.reader.0;
            fill(database, &case, &mut Rng::with_seed(seed)).await;
            let failure = check(database, &case).await;
            failures
                .extend(failure.map(|failure| format!("{table}, {}, seed {seed}: {failure}", case.column)));
            database.db.execute_unprepared(&format!("DROP TABLE {table}")).await.unwrap();
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
