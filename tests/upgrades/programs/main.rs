//! A service on SQL that is built with the last release and with the current crates: `service COMMAND URL SCHEMA PREFIX NAME`.
//!
//! Its handlers write each successful call to the table `calls`. Like the other programs of this folder, it can use only names that
//! both builds have.

mod backfills;
mod clock;
mod deliveries;
mod history;
mod payment;
mod schedules;
mod shop;
mod steps;
mod workers;

use outbox_seaorm::{
    self as library, HandlerError, MessageContext, MessageId, OutboxEvent, Relay, RelayConfig, Router,
    RouterBuilder, Scheduled, SeaOrmStore, StartOptions, State, TableNames, Tx, handler,
    operate::{OutboxOperator, Pause},
    relay::RowId,
    sensitive,
};
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, DbErr, Statement,
    TransactionTrait,
};
use sea_orm_migration::{MigrationTrait, migrator::MigratorTraitSelf};
use shop::{Failure, Mail, Note, Step};
use std::time::Duration;

type Store = SeaOrmStore;

#[derive(Clone, Debug)]
struct Service {
    db: DatabaseConnection,
    tables: TableNames,
    /// The outbox table, quoted.
    table: String,
    name: String,
    mail: Mail,
}

impl MigratorTraitSelf for Service {
    fn migrations(&self) -> Vec<Box<dyn MigrationTrait>> {
        self.tables.migrations()
    }
}

#[handler(id = "shop.book")]
async fn book(step: Step, tx: &Tx, State(service): State<Service>) -> Result<(), HandlerError> {
    Ok(service.record(tx.begin().await?, "book", &step.label).await?)
}

#[handler(id = "shop.mail")]
async fn mail(step: Step, cx: &MessageContext, State(service): State<Service>) -> Result<(), HandlerError> {
    step.check_secret()?;
    if service.mail.sends() {
        service.send(step.label, cx.message_id()).await.map_err(HandlerError::transient)?;
    }
    service.mail.outcome()
}

#[handler(id = "shop.note")]
async fn note(event: Note, State(service): State<Service>) -> Result<(), HandlerError> {
    if service.mail == Mail::Crash {
        return service.mail.outcome();
    }
    Ok(service.record(&service.db, "note", &event.label).await?)
}

impl Service {
    fn store(&self) -> SeaOrmStore {
        self.tables.store(self.db.clone())
    }

    fn relay(&self, mode: Mail) -> Result<Relay<SeaOrmStore>, Failure> {
        self.relay_with(mode, |router| router)
    }

    fn relay_with(
        &self,
        mode: Mail,
        extend: impl FnOnce(RouterBuilder) -> RouterBuilder,
    ) -> Result<Relay<SeaOrmStore>, Failure> {
        let router = Router::builder()
            .state(Self { mail: mode, ..self.clone() })
            .state(self.tables.handler_pool(self.db.clone()))
            .discover();
        Ok(Relay::new(self.store(), extend(router).build()?).with_config(shop::config(&self.name, mode)))
    }

    fn options(&self) -> StartOptions {
        StartOptions::new()
            .tables(self.tables)
            .config(shop::config(&self.name, self.mail))
            .state(self.clone())
    }

    /// Returns the first value of a query.
    async fn number(&self, sql: &str) -> Result<i64, Failure> {
        let row = self.db.query_one_raw(Statement::from_string(self.db.get_database_backend(), sql)).await?;
        Ok(row.ok_or_else(|| format!("no row: {sql}"))?.try_get_by_index(0)?)
    }

    async fn delete(&self, id: RowId) -> Result<(), Failure> {
        self.db.execute_unprepared(&format!("DELETE FROM {} WHERE id = {id}", self.table)).await?;
        Ok(())
    }

    async fn record(&self, db: &impl ConnectionTrait, handler: &str, label: &str) -> Result<(), DbErr> {
        let sql = format!(
            "INSERT INTO calls (handler, label, relay) VALUES ('{handler}', '{label}', '{}')",
            self.name
        );
        db.execute_unprepared(&sql).await.map(drop)
    }

    /// Only two keys use the inbox, so that it hides no other repeat. One raises an event.
    async fn send(&self, label: String, id: MessageId) -> Result<(), Failure> {
        let tx = self.db.begin().await?;
        let is_repeat = label.starts_with("inbox")
            && self
                .tables
                .inbox()
                .once(&tx, "mail", id, async |_| Ok::<_, Failure>(()))
                .await?
                .is_duplicate();
        if !is_repeat {
            self.record(&tx, "mail", &label).await?;
        }
        if label == "replayed/1" {
            self.tables.outbox().append(&tx, Note::new("caused/1")).await?;
        }
        Ok(tx.commit().await?)
    }

    /// Returns the newest row, which is that of the event unless another process saves too.
    async fn save(&self, label: &str) -> Result<RowId, Failure> {
        let tx = self.db.begin().await?;
        self.tables.outbox().append_ordered(&tx, shop::key_of(label)?, Step::new(label)).await?;
        tx.commit().await?;
        Ok(RowId(self.number(&format!("SELECT MAX(id) FROM {}", self.table)).await?))
    }

    async fn save_note(&self, label: &str) -> Result<(), Failure> {
        let tx = self.db.begin().await?;
        self.tables.outbox().append(&tx, Note::new(label)).await?;
        Ok(tx.commit().await?)
    }

    async fn schedule(&self, label: &str, time: &str) -> Result<(), Failure> {
        let tx = self.db.begin().await?;
        self.tables.outbox().append(&tx, Scheduled::at(time.parse()?, Note::new(label))).await?;
        Ok(tx.commit().await?)
    }

    async fn serve_with(&self, options: StartOptions) -> Result<(), Failure> {
        let relay = options.start(&self.db).await?;
        self.save_input().await?;
        Ok(relay.shutdown().await?)
    }

    async fn serve(&self, relay: Relay<SeaOrmStore>) -> Result<(), Failure> {
        Ok(relay.run(async { self.save_input().await.expect("saves succeed") }).await?)
    }

    /// Saves each label of the standard input and then prints it, until the input ends.
    #[allow(clippy::print_stdout, reason = "the test reads it")]
    async fn save_input(&self) -> Result<(), Failure> {
        while let Some(label) =
            tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?.transpose()?
        {
            self.save(&label).await?;
            println!("{label}");
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<&'static str> = std::env::args().map(|argument| &*argument.leak()).collect();
    let [_, command, url, schema, prefix, name] = arguments[..] else {
        return Err("usage: service COMMAND URL SCHEMA PREFIX NAME".into());
    };
    shop::install_keys()?;
    let mut options = ConnectOptions::new(url);
    options.max_connections(16).map_sqlx_sqlite_opts(|sqlite| sqlite.busy_timeout(Duration::from_mins(1)));
    let db = Database::connect(options).await?;
    let quote = if db.get_database_backend() == DbBackend::MySql { "`" } else { "\"" };
    let quoted = |name: &str| format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)));
    let (mut tables, mut table) = (TableNames::new().prefix(prefix), quoted(&format!("{prefix}outbox")));
    if !schema.is_empty() {
        (tables, table) = (tables.schema(schema), format!("{}.{table}", quoted(schema)));
    }
    let service = Service { db, tables, table, name: name.to_owned(), mail: Mail::Send };
    match command {
        "migrate" => tables.migrate(&service.db).await?,
        "migrator" => service.up(&service.db, None).await?,
        "history" => history::write_events(&service).await?,
        "history-of-deliveries" => history::write_deliveries(&service).await?,
        "history-of-backfills" => backfills::write(&service).await?,
        "history-of-steps" => steps::write(&service).await?,
        "serve-steps" => service.serve(steps::relay(&service, Mail::Send)?).await?,
        "finish-backfills" => backfills::finish(&service).await?,
        "serve-backfill" => backfills::serve(&service, false).await?,
        "serve-backfill-and-start-it" => backfills::serve(&service, true).await?,
        "crash" => service.relay(Mail::Crash)?.run(std::future::pending()).await?,
        "serve" => service.serve(service.relay(Mail::Send)?).await?,
        "serve-deliveries" => service.serve(service.relay_with_deliveries(Mail::Send)?).await?,
        "serve-batches" => service.serve(service.relay_with_batches()?).await?,
        "serve-replica" => service.serve_replica().await?,
        _ if command.starts_with(workers::COMMAND) => workers::serve(&service, command).await?,
        _ if command.starts_with(schedules::COMMAND) => schedules::pass(&service, command).await?,
        _ => return Err(format!("unknown command {command}").into()),
    }
    Ok(())
}
