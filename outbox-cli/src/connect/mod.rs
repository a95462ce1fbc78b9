//! Chooses the store by its URL, and connects to it.

#[cfg(feature = "mongodb")]
mod mongo;
mod sql;

pub(crate) use sql::tables;

use crate::{args::GlobalArgs, failure::Failure};
use outbox_core::{Archive, OutboxTools, spi::shown_url};
use outbox_seaorm::TableNames;
use sea_orm::DatabaseConnection;
use std::sync::Arc;

const SQL_SCHEMES: [&str; 5] = ["postgres://", "postgresql://", "mysql://", "mariadb://", "sqlite:"];
const MONGO_SCHEMES: [&str; 2] = ["mongodb://", "mongodb+srv://"];

/// The outbox that a command works on.
pub(crate) struct Target {
    pub(crate) store: Arc<dyn OutboxTools>,
    pub(crate) connection: Connection,
    /// The database URL for display, without credentials and query string, followed by any custom table names.
    pub(crate) url: String,
}

/// The underlying database connection, for running migrations and for closing it.
#[derive(Clone)]
pub(crate) enum Connection {
    Sql(DatabaseConnection, TableNames),
    #[cfg(feature = "mongodb")]
    Mongo(outbox_mongodb::MongoStore, outbox_mongodb::mongodb::Client),
}

impl Connection {
    /// Returns a store on this connection that archives events before it purges them.
    pub(crate) fn archived_to(&self, archive: Archive) -> Arc<dyn OutboxTools> {
        match self {
            Self::Sql(db, tables) => Arc::new(tables.store(db.clone()).archived_to(archive)),
            #[cfg(feature = "mongodb")]
            Self::Mongo(store, _) => Arc::new(store.clone().archived_to(archive)),
        }
    }

    pub(crate) async fn close(self) {
        match self {
            Self::Sql(db, _) => drop(db.close().await),
            #[cfg(feature = "mongodb")]
            Self::Mongo(_, client) => client.shutdown().await,
        }
    }
}

/// Connects to the outbox at the database URL. With `needs_tables`, a MongoDB store is checked first, because queries
/// on missing collections silently return nothing.
pub(crate) async fn connect(args: &GlobalArgs, needs_tables: bool) -> Result<Target, Failure> {
    let tables = tables(args)?;
    let Some(url) = args.database_url.as_deref().map(normalize_url).filter(|url| !url.is_empty()) else {
        return Err(Failure::usage(
            "no database given; set DATABASE_URL or pass --database-url postgres://host/database",
        ));
    };
    let has_scheme = |schemes: &[&str]| schemes.iter().any(|scheme| url.starts_with(scheme));
    let (store, connection) = if has_scheme(&SQL_SCHEMES) {
        let db = sql::connect(&url, args).await?;
        (Arc::new(tables.store(db.clone())) as Arc<dyn OutboxTools>, Connection::Sql(db, tables))
    } else if has_scheme(&MONGO_SCHEMES) {
        mongo::connect(&url, args, needs_tables).await?
    } else {
        return Err(Failure::usage(format!(
            "the database URL must begin with {}, {} (its value is not shown because it may contain a password)",
            SQL_SCHEMES.join(", "),
            MONGO_SCHEMES.join(", ")
        )));
    };
    let shown_tables = match (args.schema.as_deref(), args.prefix.as_deref()) {
        (None, None) => String::new(),
        (schema, prefix) => {
            let schema = schema.map_or_default(|schema| format!("{schema}."));
            format!(" (tables {schema}{}outbox…)", prefix.unwrap_or_default())
        }
    };
    Ok(Target { store, connection, url: shown_url(&url) + &shown_tables })
}

#[cfg(not(feature = "mongodb"))]
mod mongo {
    use super::{Arc, Connection, Failure, GlobalArgs, OutboxTools};

    pub(super) fn connect(
        _: &str,
        _: &GlobalArgs,
        _: bool,
    ) -> impl Future<Output = Result<(Arc<dyn OutboxTools>, Connection), Failure>> {
        std::future::ready(Err(Failure::usage(
            "this build of `outbox` has no MongoDB; install it with `--features mongodb`",
        )))
    }
}

fn unreachable(shown_url: &str, why: &str) -> Failure {
    let remedy = if shown_url.ends_with('…') {
        "in the password, write / ? # and @ as %2F %3F %23 and %40"
    } else {
        "check the address and the login, and that the database is running"
    };
    Failure::database(format!("cannot connect to {shown_url}: {why}; {remedy}"))
}

/// Removes the quotes and white space that an env file can leave around a URL, and lowercases its scheme.
fn normalize_url(url: &str) -> String {
    let url = url.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| url.strip_prefix(quote)?.strip_suffix(quote));
    let url = unquoted.unwrap_or(url);
    let (scheme, rest) = url.split_at(url.find(':').unwrap_or(0));
    scheme.to_ascii_lowercase() + rest
}
