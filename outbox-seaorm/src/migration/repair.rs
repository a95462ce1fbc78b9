//! Restores what the migrations have set up, after a test has emptied the tables or a tool has copied only their rows.

use super::{
    exclusive::{begin_locked, end_locked},
    expected::seeds,
    run::run,
    script::{Block, Instruction, Target},
};
use crate::{
    connection::cancel_safe,
    setup::{CheckTarget, lacks_rows, read_sequences},
    sql::{Fault, fault, is_read_only, names::TableNames, setup::without_cache},
};
use outbox_core::spi::{delivery::Table, log};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};

/// PL/pgSQL that advances a table's sequence past its highest id. The variable `late` keeps the sequence's previous
/// value.
const ADVANCE: &str = "DECLARE sequence text := pg_get_serial_sequence({name}, 'id'); late bigint; old bigint; new bigint; BEGIN
    LOCK TABLE {table} IN EXCLUSIVE MODE;
    EXECUTE 'SELECT last_value - 1 + CAST(is_called AS integer) FROM ' || sequence INTO late;
    IF late >= (SELECT max(id) FROM {table}) THEN RETURN; END IF;
    PERFORM setval(sequence, (SELECT max(id) FROM {table}));";

/// PL/pgSQL that gives new ids to rows with an ordering key that were inserted while the id sequence lagged behind the
/// table, so that they sort after older rows. A claimed row keeps its id, by which its relay stores the result.
const RENUMBER: &str = "
    FOR old IN SELECT id FROM {outbox}
        WHERE id <= late AND ordering_key IS NOT NULL AND (lease_expires_at > now()) IS NOT TRUE
          AND created_at > (SELECT created_at FROM {outbox} ORDER BY id DESC LIMIT 1)
        ORDER BY id LOOP
        UPDATE {outbox} SET id = DEFAULT WHERE id = old RETURNING id INTO new;
        UPDATE {attempts} SET outbox_id = new
         WHERE outbox_id = old AND message_id = (SELECT message_id FROM {outbox} WHERE id = new);
    END LOOP;";

/// Restores the rows that relays use as locks if they are missing, advances id sequences that lag behind their tables, and
/// turns off their caches, as far as this login's privileges allow. The checks run on `reader`; `db` is used only for repairs.
pub(crate) async fn repair(
    db: &DatabaseConnection,
    reader: &impl ConnectionTrait,
    tables: TableNames,
) -> Result<(), DbErr> {
    let target = Target { backend: db.get_database_backend(), tables };
    let check_target = CheckTarget { db: reader, tables };
    if ignore_failed_check(lacks_rows(&check_target).await)? {
        let statements = ["lanes", "control"].into_iter().flat_map(|table| seeds(target.backend, table));
        let statements = statements.map(|sql| target.fill(&sql)).collect();
        apply(db, target, statements, "rows that relays lock were deleted, and are inserted again").await?;
    }
    let sequences = ignore_failed_check(read_sequences(&check_target).await)?;
    for sequence in sequences.iter().filter(|sequence| sequence.is_behind == Some(true)) {
        let table = sequence.table;
        let quoted = tables.for_backend(target.backend).qualified(table);
        let rows = [("outbox", Table::Outbox), ("outbox_deliveries", Table::Deliveries)];
        let rows = rows.into_iter().find(|(name, _)| *name == table).map(|(_, rows)| rows);
        let body = [ADVANCE, if rows.is_some() { RENUMBER } else { "" }, " END"].concat();
        let body =
            tables.for_backend(target.backend).of(rows.unwrap_or_default()).fill_with(&body, |placeholder| {
                match placeholder {
                    "table" => Some(quoted.clone()),
                    "name" => Some(target.literal(&quoted)),
                    _ => None,
                }
            });
        let done = format!("the sequence of {quoted} was behind its ids, and continues after them");
        apply(db, target, vec![format!("DO {}", target.literal(&body))], &done).await?;
    }
    for sequence in sequences.iter().filter(|sequence| sequence.has_repairable_cache()) {
        let done =
            format!("the sequence {} had a cache, which reorders events, and now has none", sequence.name);
        // It makes one attempt, because the retries of a migration would delay a start for minutes.
        match report(db.execute_unprepared(&without_cache(&sequence.name)).await.map(drop), &done) {
            // A long transaction uses the sequence. The cache stays, and is reported as a risk.
            Err(error) if fault(&error) == Fault::Conflict => {}
            applied => applied?,
        }
    }
    Ok(())
}

async fn apply(
    db: &DatabaseConnection,
    target: Target,
    statements: Vec<String>,
    done: &str,
) -> Result<(), DbErr> {
    let block =
        Block { condition: None, instructions: statements.into_iter().map(Instruction::Execute).collect() };
    let write = async {
        let tx = begin_locked(db).await?;
        let result = run(&tx, target, &[block]).await;
        end_locked(tx, result).await
    };
    report(cancel_safe(target.backend, write).await, done)
}

fn report(written: Result<(), DbErr>, done: &str) -> Result<(), DbErr> {
    match written {
        // A relay reports what this login can't repair.
        Err(error) if fault(&error) == Fault::Denied || is_read_only(&error) => Ok(()),
        written => written.inspect(|()| log!(warn, "{done}")),
    }
}

/// Replaces the error of a check with an empty result, unless the database is unavailable. The login may lack a
/// privilege, or the server a catalogue.
fn ignore_failed_check<T: Default>(result: Result<T, DbErr>) -> Result<T, DbErr> {
    match result {
        Err(error) if fault(&error) != Fault::Unavailable => Ok(T::default()),
        result => result,
    }
}
