//! Connects to the database.

use crate::{
    args::GlobalArgs,
    failure::Failure,
    redact::{shown, without_parameter},
};
use outbox_seaorm::{SeaOrmStore, TableNames};
use sea_orm::{ConnectOptions, Database, DatabaseConnection};
use std::{
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

const SCHEMES: [&str; 5] = ["postgres://", "postgresql://", "mysql://", "mariadb://", "sqlite:"];

/// The outbox that a command works on.
pub(crate) struct Target {
    pub(crate) db: DatabaseConnection,
    pub(crate) tables: TableNames,
    pub(crate) store: SeaOrmStore,
    /// The database's URL without login and query, and the names of the tables if they were given.
    pub(crate) url: String,
}

pub(crate) async fn connect(args: &GlobalArgs) -> Result<Target, Failure> {
    let tables = tables(args)?;
    let Some(url) = args.database_url.as_deref().map(plain).filter(|url| !url.is_empty()) else {
        return Err(Failure::usage(
            "no database given; set DATABASE_URL or pass --database-url postgres://host/database",
        ));
    };
    if !SCHEMES.iter().any(|scheme| url.starts_with(scheme)) {
        return Err(Failure::usage(format!(
            "the database URL must begin with {} (its value is not shown because it may contain a password)",
            SCHEMES.join(", ")
        )));
    }
    let shown_url = shown(&url);
    let url = url.strip_prefix("mariadb://").map_or_else(|| url.clone(), |rest| format!("mysql://{rest}"));
    let mut options = ConnectOptions::new(&url);
    options
        .max_connections(3)
        .connect_timeout(args.timeout.0)
        .acquire_timeout(args.timeout.0)
        .sqlx_logging(false);
    let wait = args.timeout.0.saturating_add(Duration::from_secs(1));
    let unreachable = |why: &str| {
        let remedy = if shown_url.ends_with('…') {
            "in the password, write / ? # and @ as %2F %3F %23 and %40"
        } else {
            "check the address and the login, and that the database is running"
        };
        Failure::database(format!("cannot connect to {shown_url}: {why}; {remedy}"))
    };
    let db = match tokio::time::timeout(wait, Database::connect(options)).await {
        Ok(Ok(db)) => db,
        Ok(Err(error)) => {
            let error = error.to_string();
            // It repeats the URL, or a part of it that isn't what it seems.
            let is_unsafe = error.contains(&url) || (shown_url.ends_with('…') && error.contains('@'));
            let error = if is_unsafe { "the URL is invalid".to_owned() } else { without_parameter(&error) };
            let refusal = if error.contains("pool timed out") { refusal(&shown_url) } else { None };
            return Err(unreachable(&refusal.unwrap_or(error)));
        }
        Err(_) => return Err(unreachable("no response")),
    };
    let store = SeaOrmStore::with_tables(db.clone(), tables);
    let shown_tables = match (args.schema.as_deref(), args.prefix.as_deref()) {
        (None, None) => String::new(),
        (schema, prefix) => {
            let schema = schema.map(|schema| format!("{schema}.")).unwrap_or_default();
            format!(" (tables {schema}{}outbox…)", prefix.unwrap_or_default())
        }
    };
    Ok(Target { db, tables, store, url: shown_url + &shown_tables })
}

/// A URL without the quotes and spaces that a file of variables leaves around it, and with its scheme in lower case.
fn plain(url: &str) -> String {
    let url = url.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| url.strip_prefix(quote)?.strip_suffix(quote));
    let url = unquoted.unwrap_or(url);
    let (scheme, rest) = url.split_at(url.find(':').unwrap_or(0));
    scheme.to_ascii_lowercase() + rest
}

/// Why the server accepts no connection. The driver repeats such attempts until its time is up, and then reports only that.
fn refusal(shown_url: &str) -> Option<String> {
    let (scheme, rest) = shown_url.split_once("://")?;
    let server = rest.split('/').next().filter(|server| !["", "…"].contains(server) && scheme != "sqlite")?;
    let has_port = server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let port = match (has_port, scheme.starts_with("postgres")) {
        (true, _) => "",
        (false, true) => ":5432",
        (false, false) => ":3306",
    };
    let mut refusal = None;
    for address in format!("{server}{port}").to_socket_addrs().ok()? {
        match TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
            Ok(_) => return None,
            Err(error) => refusal = Some(error.to_string()),
        }
    }
    refusal
}

/// Leaks the names, which must be `'static`; the process runs only one command.
pub(crate) fn tables(args: &GlobalArgs) -> Result<TableNames, Failure> {
    let (schema, prefix) = (args.schema.as_deref(), args.prefix.as_deref().unwrap_or_default());
    if schema.is_some_and(|schema| schema.is_empty() || schema.contains('\0')) {
        return Err(Failure::usage(
            "--schema must not be empty or contain NUL; omit it to use the default schema",
        ));
    }
    if prefix.len() > 30 || prefix.contains('\0') {
        return Err(Failure::usage("--prefix must have at most 30 bytes and no NUL"));
    }
    let names = TableNames::new().prefix(Box::leak(prefix.to_owned().into_boxed_str()));
    Ok(match schema {
        Some(schema) => names.schema(Box::leak(schema.to_owned().into_boxed_str())),
        None => names,
    })
}
