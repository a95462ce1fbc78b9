//! A service that is built with each release and with the current crates: `service COMMAND URL SCHEMA PREFIX NAME`.
//!
//! Its handlers write each successful call to the table `calls`. An event is known by its label, `KEY/NUMBER`.

mod api;
#[cfg(feature = "deliveries")]
mod deliveries;
mod history;
#[cfg(feature = "cron")]
mod schedules;
#[cfg(feature = "workers")]
mod workers;

use outbox_core::{
    HandlerError, MessageContext, MessageId, OutboxEvent, OutboxStore, Relay, RelayConfig, Router,
    RouterBuilder, RowId, State, handler,
    sensitive::{KeyRing, Sealed, SealingKey, install},
};
use outbox_seaorm::{SeaOrmStore, TableNames, Tx, migrations_for};
use schemars::JsonSchema;
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, DbErr, TransactionTrait,
};
use sea_orm_migration::{MigrationTrait, migrator::MigratorTraitSelf};
use serde::{Deserialize, Serialize};
use std::time::Duration;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const SECRET: &str = "zoë@example.com";

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.step", version = 1)]
struct Step {
    label: String,
    price: String,
    #[outbox(sensitive)]
    email: Sealed<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.note", version = 1, ordering = none)]
struct Note {
    label: String,
}

/// What the handler `shop.mail` does.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Mail {
    Send,
    SendAndFail,
    Fail,
    Reject,
    Crash,
}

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
        migrations_for(self.tables)
    }
}

#[handler(id = "shop.book")]
async fn book(step: Step, tx: &Tx, State(service): State<Service>) -> Result<(), HandlerError> {
    Ok(service.record(tx.begin().await?, "book", &step.label).await?)
}

#[handler(id = "shop.mail")]
async fn mail(step: Step, cx: &MessageContext, State(service): State<Service>) -> Result<(), HandlerError> {
    assert_eq!(step.email.open().map_err(HandlerError::terminal)?, SECRET);
    if matches!(service.mail, Mail::Send | Mail::SendAndFail) {
        service.send(step.label, cx.message_id()).await.map_err(HandlerError::transient)?;
    }
    match service.mail {
        Mail::Send => Ok(()),
        Mail::Fail | Mail::SendAndFail => {
            Err(HandlerError::transient("no answer").retry_after(Duration::from_mins(10)))
        }
        Mail::Reject => Err(HandlerError::terminal("no such address")),
        Mail::Crash => std::process::exit(9),
    }
}

#[handler(id = "shop.note")]
async fn note(event: Note, State(service): State<Service>) -> Result<(), HandlerError> {
    if service.mail == Mail::Crash {
        std::process::exit(9);
    }
    Ok(service.record(&service.db, "note", &event.label).await?)
}

impl Service {
    fn store(&self) -> SeaOrmStore {
        SeaOrmStore::with_tables(self.db.clone(), self.tables)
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
            .state(api::HandlerPool::with_tables(self.db.clone(), self.tables))
            .discover();
        let poll_max = Duration::from_millis(100);
        let mut config = RelayConfig {
            name: self.name.clone(),
            concurrency: 4,
            batch_size: 8,
            poll_max,
            ..RelayConfig::default()
        };
        // The committed data grows old.
        (config.retention.dispatched, config.retention.resolved, config.retention.history) =
            (Some(Duration::from_hours(24 * 36_500)), None, None);
        if mode == Mail::Crash {
            config.lease = Duration::from_secs(2);
        }
        Ok(Relay::new(self.store(), extend(router).build()?).with_config(config))
    }

    async fn execute(&self, sql: &str) -> Result<(), Failure> {
        Ok(self.db.execute_unprepared(sql).await.map(drop)?)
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
            && self.inbox().once(&tx, "mail", id, async |_| Ok::<_, Failure>(())).await?.is_duplicate();
        if !is_repeat {
            self.record(&tx, "mail", &label).await?;
        }
        if label == "replayed/1" {
            self.outbox().append(&tx, Note { label: "caused/1".to_owned() }).await?;
        }
        Ok(tx.commit().await?)
    }

    async fn save(&self, label: &str) -> Result<RowId, Failure> {
        let (key, _) = label.split_once('/').ok_or("a label is KEY/NUMBER")?;
        let step =
            Step {
                label: label.to_owned(), price: "5 €".to_owned(), email: Sealed::new(SECRET.to_owned())
            };
        let tx = self.db.begin().await?;
        let id = self.outbox().append_ordered(&tx, key, step).await?;
        tx.commit().await?;
        Ok(self.store().find(id).await?.ok_or("the event is gone")?.id)
    }

    async fn save_note(&self, label: &str) -> Result<RowId, Failure> {
        let tx = self.db.begin().await?;
        let id = self.outbox().append(&tx, Note { label: label.to_owned() }).await?;
        tx.commit().await?;
        Ok(self.store().find(id).await?.ok_or("the event is gone")?.id)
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
    install(KeyRing::new(SealingKey::new("2026", &[7; 32])))?;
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
        "migrate" => api::migrate_for(&service.db, tables).await?,
        "migrator" => service.up(&service.db, None).await?,
        "history" => history::write(&service).await?,
        "crash" => service.relay(Mail::Crash)?.run(std::future::pending()).await?,
        #[cfg(feature = "workers")]
        _ if command.starts_with(workers::COMMAND) => workers::serve(&service, command).await?,
        "serve" => service.serve(service.relay(Mail::Send)?).await?,
        #[cfg(feature = "deliveries")]
        "history-of-deliveries" => deliveries::write(&service).await?,
        #[cfg(feature = "deliveries")]
        "serve-deliveries" => service.serve(deliveries::relay(&service, Mail::Send)?).await?,
        #[cfg(feature = "deliveries")]
        "serve-batches" => service.serve(deliveries::relay_with_batches(&service)?).await?,
        #[cfg(feature = "cron")]
        _ if command.starts_with(schedules::COMMAND) => schedules::pass(&service, command).await?,
        _ => return Err(format!("unknown command {command}").into()),
    }
    Ok(())
}
